package covenant.spring;

import covenant.jta.ConnectionHook;
import covenant.jta.CovenantTransaction;
import covenant.jta.CovenantTransactionManager;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.EntityTransaction;
import jakarta.persistence.RollbackException;
import jakarta.transaction.Synchronization;
import java.util.List;
import java.util.Optional;
import org.hibernate.FlushMode;
import org.hibernate.Session;
import org.hibernate.resource.jdbc.spi.JdbcSessionOwner;
import org.springframework.orm.jpa.EntityManagerFactoryInfo;
import org.springframework.orm.jpa.EntityManagerFactoryUtils;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.EntityManagerProxy;
import org.springframework.orm.jpa.JpaDialect;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/**
 * An EntityManager with a local transaction, inside a transaction that its manager did not begin.
 * It writes before the databases commit, and learns the outcome only afterwards, because Hibernate
 * then updates its second-level cache.
 */
final class JoinedEntities implements TransactionSynchronization {
  private static final boolean HAS_HIBERNATE = ClassUtils.isPresent("org.hibernate.Session", null);

  private final CovenantTransaction transaction;
  private final EntityManager entities;
  private final EntityTransaction local;

  /** Null until it has written for the last time. */
  private Runnable allowFlushes;

  private boolean hasEnded;

  private JoinedEntities(CovenantTransactionManager transactions, EntityManager entities) {
    this.transaction = transactions.getTransaction();
    this.entities = entities;
    this.local = entities.getTransaction();
  }

  /** Spring prepares each EntityManager through the dialect when it binds it to a transaction. */
  static JpaDialect joining(JpaDialect dialect, CovenantTransactionManager transactions) {
    return (JpaDialect)
        Proxies.around(
            dialect,
            call -> {
              if (call.getMethod().getName().equals("prepareTransaction")) {
                join(transactions, (EntityManager) call.getArguments()[0]);
              }
              return call.proceed();
            });
  }

  /** Joins those of extended persistence contexts, which Spring would commit separately. */
  static void joinExtended(CovenantTransactionManager transactions) {
    for (Object key : List.copyOf(TransactionSynchronizationManager.getResourceMap().keySet())) {
      if (key instanceof EntityManager entities) {
        join(transactions, entities);
      }
    }
  }

  private static void join(CovenantTransactionManager transactions, EntityManager given) {
    EntityManager entities =
        given instanceof EntityManagerProxy proxy ? proxy.getTargetEntityManager() : given;
    if (transactions.getTransaction() == null
        || !TransactionSynchronizationManager.isSynchronizationActive()
        || transactions.getResource(entities) != null) {
      return;
    }
    Part.all().forEach(Part::applyReadOnlyMode);
    JoinedEntities joined = new JoinedEntities(transactions, entities);
    LocalCalls.begin(ConnectionHook.Owner.GUEST, joined::begin);
    transactions.putResource(entities, joined);
    joined.writeBeforeCommit(transactions);
    TransactionSynchronizationManager.registerSynchronization(joined);
  }

  private void begin() {
    if (!local.isActive()) {
      local.begin();
    }
    if (isHibernates(entities)) {
      // Any call that passes a lazy proxy tells the connection whose it is.
      Hibernate.touch(entities);
    }
  }

  /**
   * Takes over the EntityManager of a method that is ending, if its provider lets it outlive that.
   *
   * @param detaches whether later changes to its entities stay unwritten
   */
  static Optional<TransactionSynchronization> keepOpen(
      CovenantTransactionManager transactions, Object factory, boolean detaches) {
    EntityManager entities = boundFor(factory);
    if (!(factory instanceof EntityManagerFactoryInfo) || !isHibernates(entities)) {
      return Optional.empty();
    }
    JoinedEntities joined = new JoinedEntities(transactions, entities);
    if (detaches) {
      joined.write();
    } else {
      joined.writeBeforeCommit(transactions);
    }
    return Optional.of(joined);
  }

  /** Joins a factory's open EntityManager, and makes it flush. The result undoes that. */
  static Runnable allowWrites(Object factory, boolean isReadOnly) {
    if (!isReadOnly && !TransactionSynchronizationManager.hasResource(factory)) {
      return () -> {};
    }
    EntityManager entities =
        EntityManagerFactoryUtils.getTransactionalEntityManager((EntityManagerFactory) factory);
    if (entities != null
        && factory instanceof EntityManagerFactoryInfo info
        && info.getJpaDialect() != null) {
      Object before = info.getJpaDialect().prepareTransaction(entities, false, null);
      return () -> info.getJpaDialect().cleanupTransaction(before);
    }
    return () -> {};
  }

  /** Whether the thread's EntityManager of a factory is known to have no entity. */
  static boolean isEmpty(Object factory) {
    EntityManager entities = boundFor(factory);
    return isHibernates(entities) && Hibernate.isEmpty(entities);
  }

  private static EntityManager boundFor(Object factory) {
    return ((EntityManagerHolder) TransactionSynchronizationManager.getResource(factory))
        .getEntityManager();
  }

  private static boolean isHibernates(EntityManager entities) {
    return HAS_HIBERNATE && Hibernate.has(entities);
  }

  private void writeBeforeCommit(CovenantTransactionManager transactions) {
    transactions.registerInterposedSynchronization(
        new Synchronization() {
          @Override
          public void beforeCompletion() {
            write();
          }

          @Override
          public void afterCompletion(int status) {
            // Spring's listeners come later, and may still load from the session.
          }
        });
  }

  private void write() {
    if (local.getRollbackOnly()) {
      throw new RollbackException("an EntityManager has marked the transaction for rollback");
    }
    if (isHibernates(entities)) {
      allowFlushes = Hibernate.writeAll(entities);
    } else {
      end(true);
    }
  }

  /** It comes before the callback that closes the EntityManager. */
  @Override
  public int getOrder() {
    return EntityManagerFactoryUtils.ENTITY_MANAGER_SYNCHRONIZATION_ORDER - 1;
  }

  /** Hibernate drops a marked session at its close, and would forget the mark. */
  @Override
  public void beforeCompletion() {
    if (!hasEnded && local.isActive() && local.getRollbackOnly()) {
      transaction.setRollbackOnly();
      end(false);
    }
  }

  @Override
  public void afterCompletion(int status) {
    try {
      end(status == STATUS_COMMITTED);
    } finally {
      if (allowFlushes != null) {
        allowFlushes.run();
      }
    }
  }

  private void end(boolean commits) {
    if (!hasEnded && local.isActive()) {
      hasEnded = true;
      LocalCalls.endGuest(commits ? local::commit : local::rollback);
    }
  }

  /** It is a class of its own, so that only an application with Hibernate loads it. */
  private static final class Hibernate {
    static boolean has(EntityManager entities) {
      return entities instanceof JdbcSessionOwner;
    }

    static void touch(EntityManager entities) {
      ((Session) entities).doWork(connection -> connection.isWrapperFor(ConnectionHook.class));
    }

    static boolean isEmpty(EntityManager entities) {
      return ((Session) entities).getStatistics().getEntityCount() == 0;
    }

    /** Does all that comes before a commit, and stops further flushes until the result runs. */
    static Runnable writeAll(EntityManager entities) {
      Session session = (Session) entities;
      FlushMode before = session.getHibernateFlushMode();
      ((JdbcSessionOwner) entities).beforeTransactionCompletion();
      session.setHibernateFlushMode(FlushMode.MANUAL);
      // Spring has restored the mode of a read-only transaction by then.
      return before == FlushMode.MANUAL ? () -> {} : () -> session.setHibernateFlushMode(before);
    }
  }
}
