package covenant.spring;

import com.zaxxer.hikari.HikariDataSource;
import covenant.client.CovenantClient;
import covenant.jta.Covenant;
import covenant.jta.CovenantTransactionManager;
import covenant.jta.http.CovenantFilter;
import io.micrometer.core.instrument.FunctionCounter;
import io.micrometer.core.instrument.binder.MeterBinder;
import jakarta.servlet.DispatcherType;
import java.util.List;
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
import org.springframework.context.annotation.Condition;
import org.springframework.context.annotation.ConditionContext;
import org.springframework.context.annotation.Conditional;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotatedTypeMetadata;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** Defines the transaction manager, the data sources, and what carries transactions over HTTP. */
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
@Import({DatabaseBeans.class, Processors.class, XaWrappers.class, Health.class})
public final class CovenantAutoConfiguration {
  static final String COVENANT = "covenant";
  static final String JPA = "org.springframework.orm.jpa.JpaTransactionManager";

  private static final List<String> CUSTOMIZERS =
      List.of(
          "org.springframework.boot.transaction.autoconfigure.TransactionManagerCustomizers",
          "org.springframework.boot.autoconfigure.transaction.TransactionManagerCustomizers");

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

  @Bean(COVENANT)
  Covenant covenant(
      CovenantClient client,
      Pools pools,
      CovenantProperties properties,
      Environment environment,
      ConfigurableListableBeanFactory beans) {
    Covenant.Builder builder = Covenant.builder(client).keysIn(properties.keysIn());
    // The defaults apply only to global transactions, and a given value applies to all.
    if (Binder.get(environment).bind("covenant.timeout", String.class).isBound()) {
      builder.timeout(properties.timeout());
    }
    if (Binder.get(environment).bind("covenant.lock-timeout", String.class).isBound()) {
      builder.lockTimeout(properties.lockTimeout());
    }
    Covenant covenant = builder.build();
    if (Wiring.adoptsPools(environment)) {
      covenant
          .transactionManager()
          .setConnectionHook(new LocalCalls(covenant.transactionManager()));
    }
    pools.byName.forEach(
        (name, pool) -> {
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

  /** An application that names its own pools keeps the managers that it had. */
  static final class MakesAllPools implements Condition {
    @Override
    public boolean matches(ConditionContext context, AnnotatedTypeMetadata unused) {
      return !Wiring.adoptsPools(context.getEnvironment());
    }
  }

  @Bean
  @Conditional(MakesAllPools.class)
  @ConditionalOnMissingBean(PlatformTransactionManager.class)
  JtaTransactionManager transactionManager(
      CovenantTransactionManager transactions, ApplicationContext context) {
    return jtaManager(transactions, context);
  }

  static JtaTransactionManager jtaManager(
      CovenantTransactionManager transactions, ApplicationContext context) {
    SpringTransactions spring = new SpringTransactions(transactions);
    if (Wiring.adoptsPools(context.getEnvironment())) {
      spring.behaveLikeLocalManagers(context);
    }
    for (String name : CUSTOMIZERS) {
      if (ClassUtils.isPresent(name, null)) {
        Class<?> type = ClassUtils.resolveClassName(name, null);
        var customize = ClassUtils.getMethod(type, "customize", TransactionManager.class);
        context
            .getBeanProvider(type)
            .ifAvailable(all -> ReflectionUtils.invokeMethod(customize, all, spring));
      }
    }
    // A failed commit leaves nothing to roll back, and Spring would tell its listeners that an
    // unknown outcome is a rollback.
    spring.setRollbackOnCommitFailure(false);
    return spring;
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
              .observe(
                  (outcome, reason, isGlobal, duration) ->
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
    @ConditionalOnBooleanProperty(name = "covenant.join-callers", matchIfMissing = true)
    FilterRegistrationBean<CovenantFilter> covenantFilter(Covenant covenant) {
      var registration = new FilterRegistrationBean<>(new CovenantFilter(covenant));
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
