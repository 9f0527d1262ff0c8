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
import org.springframework.dao.support.DataAccessUtils;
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
  static final boolean HAS_HIBERNATE = ClassUtils.isPresent("org.hibernate.Session", null);

  private final CovenantTransaction transaction;
  private final EntityManager entities;
  private final EntityTransaction local;

  /** Null until it has written for the last time. */
  private Runnable allowFlushes;

  private boolean hasEnded;

  /** Null unless Spring has bound it through this dialect. */
  private JpaDialect dialect;

  /** Spring's callbacks at its opening, while Spring would close it. Else null. */
  private Callbacks atOpening;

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
                join(transactions, (EntityManager) call.getArguments()[0], dialect);
              }
              return call.proceed();
            });
  }

  /** Joins those of extended persistence contexts, which Spring would commit separately. */
  static void joinExtended(CovenantTransactionManager transactions) {
    for (Object key : List.copyOf(TransactionSynchronizationManager.getResourceMap().keySet())) {
      if (key instanceof EntityManager entities) {
        join(transactions, entities, null);
      }
    }
  }

  private static void join(
      CovenantTransactionManager transactions, EntityManager given, JpaDialect dialect) {
    EntityManager entities = withoutProxy(given);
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
    joined.writeBeforeCommit(transactions);
    TransactionSynchronizationManager.registerSynchronization(joined);
    if (dialect != null && !isBound(entities)) {
      joined.atOpening = new Callbacks();
    }
    if (!isHibernates(entities)) {
      TransactionSynchronizationManager.registerSynchronization(
          SharedCaches.evictUnlessCommitted(entities.getEntityManagerFactory()));
    }
  }

  private static boolean isBound(EntityManager entities) {
    return TransactionSynchronizationManager.getResourceMap().keySet().stream()
        .anyMatch(key -> boundFor(key) == entities);
  }

  private void begin() {
    if (!local.isActive()) {
      local.begin();
    }
    if (isHibernates(entities)) {
      // That tells the connection whose it is.
      HibernateSessions.touch(entities);
    }
  }

  /** Whether the EntityManager of a method can wait for the outcome after that method's end. */
  static boolean canKeepOpen(Part guest) {
    return guest.manager.isPlain()
        && !guest.hasOlderEntities
        && isHibernates(boundFor(guest.manager.resource()));
  }

  static TransactionSynchronization keepOpen(CovenantTransactionManager transactions, Part guest) {
    JoinedEntities joined = new JoinedEntities(transactions, boundFor(guest.manager.resource()));
    // Under another manager, entities are detached after their method. Under run they are not.
    boolean detaches = Part.all().anyMatch(one -> one.isRoot);
    if (detaches) {
      joined.write();
    } else {
      joined.writeBeforeCommit(transactions);
    }
    return joined;
  }

  /**
   * Joins a factory's EntityManager, and makes it flush. The result undoes that.
   *
   * @param opens whether to open one if the thread has none
   */
  static Runnable allowWrites(Object factory, boolean opens) {
    if (!opens && !TransactionSynchronizationManager.hasResource(factory)) {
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
    return isHibernates(entities) && HibernateSessions.isEmpty(entities);
  }

  static boolean mayBeDirty(Object factory) {
    EntityManager entities = boundFor(factory);
    return entities != null && (!isHibernates(entities) || HibernateSessions.isDirty(entities));
  }

  /** The provider's own object, or null if the thread has none. */
  static EntityManager boundFor(Object factory) {
    return TransactionSynchronizationManager.getResource(factory)
            instanceof EntityManagerHolder open
        ? withoutProxy(open.getEntityManager())
        : null;
  }

  private static EntityManager withoutProxy(EntityManager entities) {
    return entities instanceof EntityManagerProxy proxy ? proxy.getTargetEntityManager() : entities;
  }

  private static boolean isHibernates(EntityManager entities) {
    return HAS_HIBERNATE && HibernateSessions.has(entities);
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
      allowFlushes = HibernateSessions.writeAll(entities);
    } else {
      end(true);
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
    if (dialect == null || hasEnded || local.getRollbackOnly() || !isHibernates(entities)) {
      return;
    }
    if (atOpening != null) {
      LateClose.arrange(atOpening, entities);
      atOpening = null;
    }
    try {
      HibernateSessions.flush(entities);
    } catch (RuntimeException e) {
      throw DataAccessUtils.translateIfNecessary(e, dialect);
    }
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
}
