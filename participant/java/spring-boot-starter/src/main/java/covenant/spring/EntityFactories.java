package covenant.spring;

import covenant.jta.CovenantTransactionManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.spi.PersistenceUnitInfo;
import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import jakarta.transaction.Transaction;
import jakarta.transaction.TransactionManager;
import jakarta.transaction.UserTransaction;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import javax.sql.DataSource;
import org.hibernate.engine.transaction.jta.platform.spi.JtaPlatform;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.orm.jpa.DefaultJpaDialect;
import org.springframework.orm.jpa.EntityManagerFactoryInfo;
import org.springframework.orm.jpa.EntityManagerFactoryUtils;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Makes the entity managers of each factory join the transactions that their own manager did not
 * begin. Nothing else flushes them, so their changes would be lost without an error.
 *
 * <p>An application that names its own pools keeps its factories' local transactions. In any other,
 * they are set up for JTA.
 */
final class EntityFactories implements BeanPostProcessor, SmartInitializingSingleton {
  private static final String NO_AUTO_COMMIT = "hibernate.connection.provider_disables_autocommit";

  private final ListableBeanFactory beans;
  private final boolean adoptsPools;

  /** The factories whose data sources are not Covenant's. */
  private final Map<String, LocalContainerEntityManagerFactoryBean> outside =
      new ConcurrentHashMap<>();

  EntityFactories(ListableBeanFactory beans, boolean adoptsPools) {
    this.beans = beans;
    this.adoptsPools = adoptsPools;
  }

  @Override
  public Object postProcessBeforeInitialization(Object bean, String name) {
    if (bean instanceof LocalContainerEntityManagerFactoryBean factory
        && Routes.reachesCovenant(factory.getDataSource())
        && BoundEntities.HAS_HIBERNATE) {
      if (adoptsPools && factory.getDataSource() instanceof TransactionAwareDataSourceProxy aware) {
        // Hibernate's connections join anyway, and it must not end those that Spring has bound.
        factory.setDataSource(aware.getTargetDataSource());
      } else if (!adoptsPools) {
        DataSource source = factory.getDataSource();
        factory.setDataSource(null);
        factory.setJtaDataSource(source);
      }
      Map<String, Object> settings = factory.getJpaPropertyMap();
      if (adoptsPools && Boolean.parseBoolean(String.valueOf(settings.get(NO_AUTO_COMMIT)))) {
        settings.putIfAbsent(
            "jakarta.persistence.nonJtaDataSource", new Announcing(factory.getDataSource()));
      }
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
      } else if (isJta(factory.getPersistenceUnitInfo())) {
        return bean;
      } else if (adoptsPools) {
        factory.setJpaDialect(
            JoinedEntities.joining(
                Objects.requireNonNullElseGet(factory.getJpaDialect(), DefaultJpaDialect::new),
                beans.getBean(CovenantTransactionManager.class)));
      } else {
        throw new IllegalStateException(
            ("the changes to the entities of %s would never be written; give its persistence unit"
                    + " the transaction type JTA")
                .formatted(name));
      }
    }
    return bean;
  }

  static boolean isJta(Object factory) {
    return factory instanceof EntityManagerFactoryInfo info
        && info.getPersistenceUnitInfo() != null
        && isJta(info.getPersistenceUnitInfo());
  }

  /** The method's return type differs between the versions of JPA. */
  private static boolean isJta(PersistenceUnitInfo unit) {
    var type = ClassUtils.getMethod(PersistenceUnitInfo.class, "getTransactionType");
    return String.valueOf(ReflectionUtils.invokeMethod(type, unit)).equals("JTA");
  }

  @Override
  public void afterSingletonsInstantiated() {
    outside.forEach(
        (name, factory) -> {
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

  /**
   * Joins the entity managers that are older than the transaction, as with open-in-view. Spring
   * does that only at their next call, and a change to a loaded entity needs no call.
   */
  static void joinOpenManagers() {
    for (Object key : List.copyOf(TransactionSynchronizationManager.getResourceMap().keySet())) {
      if (key instanceof EntityManagerFactory factory && key instanceof EntityManagerFactoryInfo) {
        EntityManagerFactoryUtils.getTransactionalEntityManager(factory);
      }
    }
  }

  /**
   * Says that each connection gets a transaction, which Hibernate does not do if it knows that
   * auto-commit is off. That of an EntityManager which the application made can then stay outside.
   */
  private static final class Announcing extends DelegatingDataSource {
    Announcing(DataSource source) {
      super(source);
    }

    @Override
    public Connection getConnection() throws SQLException {
      Connection connection = super.getConnection();
      if (!LocalCalls.isBeginning()) {
        connection.setAutoCommit(false);
      }
      return connection;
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
