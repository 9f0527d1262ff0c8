package covenant.spring;

import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.SpringTransactions;
import java.util.function.Supplier;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.BeanDefinitionRegistry;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.context.annotation.ImportBeanDefinitionRegistrar;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotationMetadata;
import org.springframework.util.ClassUtils;
import org.springframework.util.function.SingletonSupplier;

/**
 * Defines what adjusts the application's own beans. They are no {@code @Bean} methods, because the
 * search for a method's arguments would create the application's factory beans too early.
 */
final class Processors implements ImportBeanDefinitionRegistrar {
  private final Environment environment;
  private final ConfigurableListableBeanFactory beans;

  Processors(Environment environment, BeanFactory beans) {
    this.environment = environment;
    this.beans = (ConfigurableListableBeanFactory) beans;
  }

  @Override
  public void registerBeanDefinitions(AnnotationMetadata unused, BeanDefinitionRegistry registry) {
    Supplier<CovenantTransactionManager> transactions =
        SingletonSupplier.of(() -> beans.getBean(CovenantTransactionManager.class));
    define(registry, OwnPools.class, () -> new OwnPools(beans, environment));
    define(registry, OwnManagers.class, () -> new OwnManagers(beans));
    define(
        registry, Senders.class, () -> new Senders(transactions, Wiring.of(environment).outside()));
    if (SpringTransactions.HAS_JPA) {
      define(registry, EntityFactories.class, () -> new EntityFactories(beans));
    }
    if (has("jakarta.jms.Session") && has("org.springframework.jms.core.JmsTemplate")) {
      define(
          registry,
          JmsListeners.class,
          () -> new JmsListeners(beans, Wiring.of(environment).broker() != null));
    }
    if (has("org.springframework.web.servlet.DispatcherServlet")) {
      define(registry, FailedRequests.class, FailedRequests::new);
    }
    if (has("org.flywaydb.core.Flyway")) {
      define(registry, Migrations.OfFlyway.class, Migrations.OfFlyway::new);
    }
    if (has("liquibase.integration.spring.SpringLiquibase")) {
      define(registry, Migrations.OfLiquibase.class, Migrations.OfLiquibase::new);
    }
  }

  private static boolean has(String type) {
    return ClassUtils.isPresent(type, null);
  }

  private static <T extends BeanPostProcessor> void define(
      BeanDefinitionRegistry registry, Class<T> type, Supplier<T> make) {
    registry.registerBeanDefinition(type.getName(), new RootBeanDefinition(type, make));
  }
}
