package covenant.spring;

import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.BoundEntities;
import covenant.spring.core.DynamicRouter;
import covenant.spring.core.EntityEvents;
import covenant.spring.core.Mode;
import covenant.spring.core.RoutedEntities;
import covenant.spring.core.Routes;
import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import jakarta.transaction.Transaction;
import jakarta.transaction.TransactionManager;
import jakarta.transaction.UserTransaction;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import org.hibernate.engine.transaction.jta.platform.spi.JtaPlatform;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;

/**
 * Makes the entity managers of each factory join the transactions that their own manager did not
 * begin. Nothing else flushes them, so their changes would be lost without an error.
 */
final class EntityFactories implements BeanPostProcessor, SmartInitializingSingleton {

  private final ListableBeanFactory beans;

  /** The factories whose data sources are not Covenant's. */
  private final Map<String, LocalContainerEntityManagerFactoryBean> outside =
      new ConcurrentHashMap<>();

  /** Those of Covenant's databases. */
  private final List<LocalContainerEntityManagerFactoryBean> ours = new CopyOnWriteArrayList<>();

  EntityFactories(ListableBeanFactory beans) {
    this.beans = beans;
  }

  @Override
  public Object postProcessBeforeInitialization(Object bean, String name) {
    if (bean instanceof LocalContainerEntityManagerFactoryBean factory
        && Routes.reachesCovenant(factory.getDataSource())
        && BoundEntities.HAS_HIBERNATE) {
      beans.getBean(Mode.class).factories().beforeBuild(factory);
      Map<String, Object> settings = factory.getJpaPropertyMap();
      // Hibernate ignores the next two settings in a factory with local transactions.
      settings.put(
          "hibernate.transaction.jta.platform",
          Platform.of(beans.getBean(CovenantTransactionManager.class)));
      // Code that calls EntityManager.getTransaction() then begins a JTA transaction.
      settings.putIfAbsent("hibernate.jta.allowTransactionAccess", "true");
    }
    return bean;
  }

  @Override
  public Object postProcessAfterInitialization(Object bean, String name) {
    if (bean instanceof LocalContainerEntityManagerFactoryBean factory) {
      if (!Routes.reachesCovenant(factory.getDataSource())) {
        outside.put(name, factory);
        return bean;
      }
      ours.add(factory);
      if (!BoundEntities.isJta(factory)) {
        beans.getBean(Mode.class).factories().admitLocal(name, factory);
      }
    }
    return bean;
  }

  @Override
  public void afterSingletonsInstantiated() {
    if (BoundEntities.HAS_HIBERNATE) {
      // Any earlier, this would wait for a factory that is built in the background.
      ours.forEach(this::listenTo);
    }
    outside.forEach((name, factory) -> {
      if (beans.getBeansOfType(JpaTransactionManager.class).values().stream()
          .noneMatch(own -> own.getEntityManagerFactory() == factory.getObject())) {
        throw new IllegalStateException(
            ("the changes to the entities of %s would never be written, because its data source"
                    + " is not Covenant's; name that in covenant.beans, or give the factory a"
                    + " JpaTransactionManager")
                .formatted(name));
      }
    });
  }

  private void listenTo(LocalContainerEntityManagerFactoryBean factory) {
    var transactions = beans.getBean(CovenantTransactionManager.class);
    EntityEvents.listenTo(
        factory.getNativeEntityManagerFactory(), factory.getDataSource(), transactions);
    if (Routes.routerIn(factory.getDataSource()) instanceof DynamicRouter router) {
      RoutedEntities.listenTo(factory.getNativeEntityManagerFactory(), router, transactions);
    }
  }

  /** Hibernate's view of the transaction manager. */
  private record Platform(CovenantTransactionManager transactions) implements JtaPlatform {
    static Object of(CovenantTransactionManager transactions) {
      return new Platform(transactions);
    }

    @Override
    public TransactionManager retrieveTransactionManager() {
      return transactions;
    }

    @Override
    public UserTransaction retrieveUserTransaction() {
      return transactions;
    }

    @Override
    public Object getTransactionIdentifier(Transaction transaction) {
      return transaction;
    }

    @Override
    public boolean canRegisterSynchronization() {
      return transactions.getStatus() == Status.STATUS_ACTIVE;
    }

    @Override
    public void registerSynchronization(Synchronization callback) {
      transactions.registerInterposedSynchronization(callback);
    }

    @Override
    public int getCurrentStatus() {
      return transactions.getStatus();
    }
  }
}
