package covenant.spring;

import com.zaxxer.hikari.HikariDataSource;
import covenant.client.CovenantClient;
import covenant.jta.Covenant;
import covenant.jta.CovenantTransactionManager;
import covenant.jta.http.CovenantFilter;
import covenant.spring.core.Callbacks;
import covenant.spring.core.Mode;
import covenant.spring.core.PoolOrigin;
import covenant.spring.core.PoolSettings;
import io.micrometer.core.instrument.FunctionCounter;
import io.micrometer.core.instrument.binder.MeterBinder;
import jakarta.servlet.DispatcherType;
import jakarta.servlet.Filter;
import java.util.concurrent.atomic.LongAdder;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBooleanProperty;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnWebApplication;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.jdbc.metadata.DataSourcePoolMetadataProvider;
import org.springframework.boot.jdbc.metadata.HikariDataSourcePoolMetadata;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.core.env.Environment;

/** Defines the mode, the data sources, and what carries transactions over HTTP. */
@AutoConfiguration(
    // The packages of Spring Boot 4, and those of Spring Boot 3.
    beforeName = {
      "org.springframework.boot.jdbc.autoconfigure.DataSourceAutoConfiguration",
      "org.springframework.boot.jdbc.autoconfigure.XADataSourceAutoConfiguration",
      "org.springframework.boot.transaction.jta.autoconfigure.JtaAutoConfiguration",
      "org.springframework.boot.autoconfigure.jdbc.DataSourceAutoConfiguration",
      "org.springframework.boot.autoconfigure.jdbc.XADataSourceAutoConfiguration",
      "org.springframework.boot.autoconfigure.transaction.jta.JtaAutoConfiguration"
    })
@ConditionalOnBooleanProperty(name = "spring.jta.enabled", matchIfMissing = true)
@EnableConfigurationProperties({CovenantProperties.class, Wiring.class})
@Import({ModeSelector.class, DatabaseBeans.class, Processors.class, XaWrappers.class, Health.class})
public final class CovenantAutoConfiguration {
  static final String COVENANT = "covenant";

  @Bean
  @ConditionalOnMissingBean
  CovenantClient covenantClient(CovenantProperties properties) {
    CovenantClient.Builder client = CovenantClient.builder().endpoint(properties.endpoint());
    if (properties.tlsDir() != null) {
      client.tlsDir(properties.tlsDir().toPath());
    }
    return client.build();
  }

  @Bean
  Pools covenantPools(CovenantProperties properties, Environment environment) {
    return new Pools(properties, environment);
  }

  @Bean
  static PoolOrigin covenantPoolOrigin(Environment environment) {
    return Wiring.namesOwnPools(environment) ? PoolOrigin.APPLICATION : PoolOrigin.STARTER;
  }

  @Bean(COVENANT)
  Covenant covenant(
      CovenantClient client,
      Pools pools,
      Mode mode,
      CovenantProperties properties,
      Environment environment,
      ConfigurableListableBeanFactory beans) {
    Covenant.Builder builder = Covenant.builder(client).keysIn(properties.keysIn());
    Wiring.of(environment).sameSettings().forEach(builder::sameSettings);
    // The defaults apply only to global transactions, and a given value applies to all.
    if (Binder.get(environment).bind("covenant.timeout", String.class).isBound()) {
      builder.timeout(properties.timeout());
    }
    if (Binder.get(environment).bind("covenant.lock-timeout", String.class).isBound()) {
      builder.lockTimeout(properties.lockTimeout());
    }
    Covenant covenant = builder.build();
    covenant.transactionManager().setSettingsHook(new PoolSettings());
    mode.start(covenant.transactionManager());
    pools.byName.forEach((name, pool) -> {
      if (!DatabaseBeans.isReplaced(beans, name)) {
        XaPools.add(covenant, Wiring.of(environment), name, pool);
      }
    });
    return covenant;
  }

  @Bean
  CovenantTransactionManager covenantTransactionManager(Covenant covenant) {
    return covenant.transactionManager();
  }

  /** Spring Boot reads a pool's numbers from a field, which a proxy does not have. */
  @Bean
  DataSourcePoolMetadataProvider covenantPoolMetadata() {
    return source ->
        AopProxyUtils.getSingletonTarget(source) instanceof HikariDataSource pool
            ? new HikariDataSourcePoolMetadata(pool)
            : null;
  }

  @Bean
  StartUpChecks covenantStartUpChecks(ApplicationContext context) {
    return new StartUpChecks(context);
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(MeterBinder.class)
  static class Measuring {
    @Bean
    MeterBinder covenantMetrics(ObjectProvider<Covenant> covenant) {
      return registry ->
          covenant
              .getObject()
              .observe((outcome, reason, isGlobal, duration) ->
                  registry
                      .timer(
                          "covenant.transactions",
                          "outcome",
                          outcome,
                          "reason",
                          reason.isEmpty() ? "none" : reason,
                          "kind",
                          isGlobal ? "global" : "single")
                      .record(duration));
    }

    @Bean
    MeterBinder covenantCallbackMetrics() {
      return FunctionCounter.builder(
                  "covenant.callbacks.failed", Callbacks.FAILURES, LongAdder::sum)
              .description("Callbacks, such as sends of messages, that failed after a commit")
          ::register;
    }
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnWebApplication(type = ConditionalOnWebApplication.Type.SERVLET)
  static class Serving {
    /** After Spring Security, so that only a request that is allowed can join. */
    private static final int ORDER = -50;

    @Bean
    FilterRegistrationBean<Filter> covenantFilter(
        Covenant covenant, CovenantProperties properties) {
      String why =
          "this service does not join its callers' transactions; if only your own services can"
              + " send it the header covenant-context, set covenant.join-callers=true";
      var registration =
          new FilterRegistrationBean<>(
              properties.joinCallers()
                  ? new CovenantFilter(covenant)
                  : CovenantFilter.refusing(why));
      registration.setDispatcherTypes(DispatcherType.REQUEST);
      registration.setOrder(ORDER);
      return registration;
    }
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(name = "org.springframework.web.client.RestClient")
  static class Calling {
    @Bean
    CovenantInterceptor covenantInterceptor(Covenant covenant) {
      return new CovenantInterceptor(covenant);
    }
  }
}
