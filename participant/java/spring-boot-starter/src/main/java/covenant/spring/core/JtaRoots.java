package covenant.spring.core;

import covenant.jta.CovenantTransactionManager;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import org.springframework.transaction.support.ResourceHolderSupport;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Knows which transactions were begun through JTA: by a UserTransaction, or by a JTA manager such
 * as a listener's. Their code may count on entities that stay managed until the commit.
 */
public final class JtaRoots {
  private static final boolean CAN_WATCH =
      SpringTransactions.HAS_JPA && BoundEntities.HAS_HIBERNATE;
  private static final ThreadLocal<Boolean> IS_MANAGERS = ThreadLocal.withInitial(() -> false);

  private JtaRoots() {}

  /** The starter's managers all call JTA's begin, and say themselves what kind they are. */
  static void beginForManager(Runnable begin) {
    IS_MANAGERS.set(true);
    try {
      begin.run();
    } finally {
      IS_MANAGERS.set(false);
    }
  }

  static void begun(CovenantTransactionManager transactions) {
    if (!IS_MANAGERS.get()) {
      transactions.putResource(
          JtaRoots.class, Set.copyOf(TransactionSynchronizationManager.getResourceMap().keySet()));
      if (CAN_WATCH) {
        LateChanges.watchUnjoined(transactions);
      }
    }
  }

  static void noteCurrent(CovenantTransactionManager transactions) {
    transactions.putResource(JtaRoots.class, Set.of());
  }

  /**
   * Takes the sessions off the thread that are older than a UserTransaction and have joined it.
   * Their callbacks have ended with the first method, so Spring leaves them. The result undoes
   * that.
   */
  static Runnable suspendOlder(CovenantTransactionManager transactions) {
    Map<Object, Object> aside = new HashMap<>();
    if (isCurrent(transactions)) {
      for (Object key : (Set<?>) transactions.getResource(JtaRoots.class)) {
        if (Proxies.is(key, "jakarta.persistence.EntityManagerFactory")
            && TransactionSynchronizationManager.getResource(key)
                instanceof ResourceHolderSupport open
            && open.isSynchronizedWithTransaction()) {
          aside.put(key, TransactionSynchronizationManager.unbindResource(key));
        }
      }
    }
    return () -> aside.forEach(TransactionSynchronizationManager::bindResource);
  }

  /** Whether the thread has such a transaction. */
  public static boolean isCurrent(CovenantTransactionManager transactions) {
    return transactions.getTransaction() != null
        && transactions.getResource(JtaRoots.class) != null;
  }

  /**
   * A method is about to end, and its sessions will leave the thread.
   *
   * @param staying the keys of those that belong to outer methods
   */
  static void methodEnds(CovenantTransactionManager transactions, Set<Object> staying) {
    if (CAN_WATCH && isCurrent(transactions)) {
      LateChanges.watchBound(transactions, staying);
    }
  }
}
