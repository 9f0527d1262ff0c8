package covenant.spring.local;

import covenant.jta.CovenantTransaction;
import covenant.jta.CovenantTransactionManager;
import covenant.jta.internal.hooks.ConnectionHook;
import covenant.spring.core.BoundEntities;
import covenant.spring.core.Callbacks;
import covenant.spring.core.HibernateSessions;
import covenant.spring.core.Proxies;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityTransaction;
import jakarta.persistence.RollbackException;
import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import java.util.List;
import org.springframework.dao.support.DataAccessUtils;
import org.springframework.orm.jpa.DefaultJpaDialect;
import org.springframework.orm.jpa.EntityManagerFactoryInfo;
import org.springframework.orm.jpa.EntityManagerFactoryUtils;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaDialect;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * An EntityManager with a local transaction, inside a transaction that its manager did not begin.
 * It writes before the databases commit, and learns the outcome only afterwards, because Hibernate
 * then updates its second-level cache.
 */
final class JoinedEntities implements TransactionSynchronization {
  private final CovenantTransactionManager transactions;
  private final CovenantTransaction transaction;
  private final EntityManager entities;
  private final EntityTransaction local;

  /** Null until it has written for the last time. */
  private Runnable allowFlushes;

  private boolean hasEnded;
  private final boolean isReadOnly =
      TransactionSynchronizationManager.isCurrentTransactionReadOnly();

  /** False for a session of Hibernate's own kind of factory. */
  private final boolean outlivesClose;

  /** It existed before the transaction, as with open-in-view. */
  private boolean isOlder;

  /** Null unless Spring has bound it through this dialect. */
  private JpaDialect dialect;

  /** Spring's callbacks at its opening, while Spring would close it. Else null. */
  private Callbacks atOpening;

  private JoinedEntities(CovenantTransactionManager transactions, EntityManager entities) {
    this.transaction = transactions.getTransaction();
    this.transactions = transactions;
    this.entities = entities;
    this.local = entities.getTransaction();
    this.outlivesClose =
        !BoundEntities.isHibernates(entities) || HibernateSessions.followsJpa(entities);
  }

  /** Spring prepares each EntityManager through the dialect when it binds it to a transaction. */
  static JpaDialect joining(JpaDialect dialect, CovenantTransactionManager transactions) {
    return (JpaDialect)
        Proxies.around(
            dialect,
            call -> {
              if (call.getMethod().getName().equals("prepareTransaction")) {
                join(transactions, (EntityManager) call.getArguments()[0], dialect);
              }
              return call.proceed();
            });
  }

  /**
   * Joins those that no dialect has prepared: those of extended persistence contexts, and those of
   * Hibernate's own session factories. Spring would commit them separately, or not at all.
   */
  static void joinUnprepared(CovenantTransactionManager transactions) {
    for (Object key : List.copyOf(TransactionSynchronizationManager.getResourceMap().keySet())) {
      if (key instanceof EntityManager entities) {
        join(transactions, entities, null);
      } else if (!(key instanceof EntityManagerFactoryInfo)
          && TransactionSynchronizationManager.getResource(key) instanceof EntityManagerHolder open
          && open.isSynchronizedWithTransaction()
          && Part.all().noneMatch(part -> part.isBound() && part.manager.resource() == key)
          && !open.getEntityManager().isJoinedToTransaction()) {
        join(transactions, open.getEntityManager(), null);
      }
    }
  }

  private static void join(
      CovenantTransactionManager transactions, EntityManager given, JpaDialect dialect) {
    EntityManager entities = BoundEntities.withoutProxy(given);
    if (transactions.getTransaction() == null
        || !TransactionSynchronizationManager.isSynchronizationActive()
        || transactions.getResource(entities) != null) {
      return;
    }
    Part.all().forEach(Part::applyReadOnlyMode);
    JoinedEntities joined = new JoinedEntities(transactions, entities);
    joined.dialect = dialect;
    SharedCaches.admit(
        transactions, entities, TransactionSynchronizationManager.isCurrentTransactionReadOnly());
    LocalCalls.begin(ConnectionHook.Owner.GUEST, joined::begin);
    transactions.putResource(entities, joined);
    joined.writeBeforeCommit();
    TransactionSynchronizationManager.registerSynchronization(joined);
    joined.isOlder = dialect == null || BoundEntities.isBound(entities);
    if (!joined.isOlder) {
      joined.atOpening = new Callbacks();
    }
    if (!BoundEntities.isHibernates(entities) || !joined.outlivesClose) {
      TransactionSynchronizationManager.registerSynchronization(
          SharedCaches.evictAtEnd(entities.getEntityManagerFactory()));
    }
  }

  private void begin() {
    if (!local.isActive()) {
      local.begin();
    }
    if (BoundEntities.isHibernates(entities)) {
      // That tells the connection whose it is.
      HibernateSessions.touch(entities);
    }
  }

  /** Whether the EntityManager of a method can wait for the outcome after that method's end. */
  static boolean canKeepOpen(Part part) {
    return part.manager.isPlain()
        && !part.hasOlderEntities
        && BoundEntities.isHibernates(BoundEntities.of(part.manager.resource()));
  }

  static TransactionSynchronization keepOpen(CovenantTransactionManager transactions, Part part) {
    JoinedEntities joined =
        new JoinedEntities(transactions, BoundEntities.of(part.manager.resource()));
    // Under another manager, entities are detached after their method. Under run they are not.
    boolean detaches = Part.all().anyMatch(one -> one.isRoot);
    if (detaches) {
      joined.write();
    } else {
      joined.writeBeforeCommit();
    }
    return joined;
  }

  /** Whether a factory's EntityManager has joined, and will outlive the transaction. */
  static boolean isOlderAndJoined(CovenantTransactionManager transactions, Object factory) {
    return transactions.getResource(BoundEntities.of(factory)) instanceof JoinedEntities joined
        && joined.isOlder;
  }

  static boolean flushesAtCommit(CovenantTransactionManager transactions, EntityManager entities) {
    return transactions.getResource(entities) instanceof JoinedEntities joined
        && !joined.isReadOnly
        && !joined.isOlder;
  }

  private void writeBeforeCommit() {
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
    if (hasEnded) {
      return;
    }
    if (local.getRollbackOnly()) {
      throw new RollbackException("an EntityManager has marked the transaction for rollback");
    }
    if (BoundEntities.isHibernates(entities)) {
      allowFlushes = HibernateSessions.writeAll(entities);
    } else {
      end(true);
    }
  }

  /** Spring binds its own holder again when it resumes, which knows of no owed flush. */
  @Override
  public void suspend() {
    if (transactions.getStatus() == Status.STATUS_ACTIVE
        && transactions.getResource(OwedFlushes.class) instanceof OwedFlushes owed) {
      owed.pay();
    }
  }

  /** It comes before the callback that closes the EntityManager. */
  @Override
  public int getOrder() {
    return EntityManagerFactoryUtils.ENTITY_MANAGER_SYNCHRONIZATION_ORDER - 1;
  }

  /**
   * The entities' listeners may use other sessions, which must not have written for the last time.
   */
  @Override
  public void beforeCommit(boolean isReadOnly) {
    if (hasEnded || local.getRollbackOnly()) {
      return;
    }
    if (atOpening != null) {
      LateClose.arrange(atOpening, entities);
      atOpening = null;
    }
    try {
      if (BoundEntities.isHibernates(entities)) {
        HibernateSessions.flush(entities);
      } else if (!isReadOnly) {
        entities.flush();
      }
    } catch (RuntimeException e) {
      throw DataAccessUtils.translateIfNecessary(
          e, dialect == null ? new DefaultJpaDialect() : dialect);
    }
  }

  /** At its close, Hibernate drops a session that is marked for rollback, and would forget that. */
  @Override
  public void beforeCompletion() {
    if (!hasEnded && local.isActive() && local.getRollbackOnly()) {
      transaction.setRollbackOnly();
      end(false);
    } else if (!outlivesClose) {
      end(true);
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
      LocalCalls.endJoined(commits ? local::commit : local::rollback);
    }
  }
}
