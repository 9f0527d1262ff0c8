package covenant.spring.core;

import covenant.jta.CovenantTransaction;
import covenant.jta.CovenantTransactionManager;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.CannotCreateTransactionException;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.support.ResourceHolderSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;

/**
 * A method of one of the application's managers, in a transaction that this manager has not begun.
 * Without Covenant it would have a transaction of its own, so it keeps its routing and its modes,
 * and flushes at its end. Only its commit waits.
 */
public abstract class JoinedMethod {
  protected final CovenantTransactionManager transactions;
  protected final OwnManager manager;
  protected final TransactionDefinition definition;
  protected final boolean wasReadOnly =
      TransactionSynchronizationManager.isCurrentTransactionReadOnly();

  /** They hear of the outcome after the method's own callbacks. */
  protected final List<TransactionSynchronization> last = new ArrayList<>();

  private final Sessions sessions;
  private final CovenantTransaction transaction;

  /** Null if the method uses sessions that are on the thread already. */
  private Runnable resumeOuter;

  private final Runnable endSettings;
  private Runnable restoreFlushMode = () -> {};
  private boolean hasLeft;

  /** What outer methods still have on the thread while this one has its own sessions. */
  private Set<Object> staying;

  protected JoinedMethod(
      SpringTransactions spring, OwnManager manager, TransactionDefinition definition) {
    this.transactions = spring.transactions;
    this.sessions = spring.sessions;
    this.transaction = transactions.getTransaction();
    this.manager = manager;
    this.definition = definition;
    this.endSettings = transactions.beginMethod(ours -> Routes.leadsTo(manager.source(), ours));
  }

  /**
   * @param isOutermost no other method is running in the transaction, so its modes are set
   */
  protected abstract void begin(boolean isOutermost);

  /** Releases what the method has on the thread, apart from its callbacks. */
  protected abstract void release();

  /** Whether the method alone is marked for rollback. */
  protected boolean isMarked() {
    return false;
  }

  final void enter(boolean isOutermost) {
    try {
      begin(isOutermost);
    } catch (RuntimeException | Error e) {
      close();
      throw e;
    }
  }

  protected final boolean hasOwnSessions() {
    return resumeOuter != null;
  }

  /** The EntityManager that the thread has for the manager's factory, or null. */
  protected final ResourceHolderSupport openEntities() {
    return manager.hasEntities()
            && TransactionSynchronizationManager.getResource(manager.resource())
                instanceof ResourceHolderSupport open
        ? open
        : null;
  }

  /** Whether a router must choose again, for which the method needs sessions of its own. */
  protected final boolean routesAgain() {
    return Routes.isRouter(manager.source())
        && (openEntities() == null || openEntities().isSynchronizedWithTransaction());
  }

  /** Sets the caller's sessions aside. The step begins a new list of callbacks. */
  protected final void beginOwnSessions(Runnable step) {
    // The method must see what its caller has changed.
    flushShared(wasReadOnly);
    resumeOuter = Callbacks.suspend();
    staying = Set.copyOf(TransactionSynchronizationManager.getResourceMap().keySet());
    step.run();
    TransactionSynchronizationManager.registerSynchronization(new RawPools(transaction));
  }

  /**
   * @param opens whether a writing method opens an EntityManager if the thread has none
   */
  protected final void shareSessions(boolean opens) {
    setIsolation();
    if (!definition.isReadOnly()) {
      if (manager.hasEntities()) {
        restoreFlushMode = BoundEntities.allowWrites(manager.resource(), opens);
      }
      TransactionSynchronizationManager.setCurrentTransactionReadOnly(false);
    }
  }

  protected final void setIsolation() {
    if (definition.getIsolationLevel() != TransactionDefinition.ISOLATION_DEFAULT) {
      sessions.setUpAsJoined(() -> setIsolationOfBranch(definition.getIsolationLevel()));
    }
  }

  private void setIsolationOfBranch(int level) {
    Connection bound = DataSourceUtils.getConnection(manager.source());
    try {
      Connection connection = DataSourceUtils.getTargetConnection(bound);
      if (connection.getTransactionIsolation() != level) {
        connection.setTransactionIsolation(level);
      }
    } catch (SQLException e) {
      throw new CannotCreateTransactionException("the method cannot have its isolation level", e);
    } finally {
      DataSourceUtils.releaseConnection(bound, manager.source());
    }
  }

  private void flushShared(boolean isReadOnly) {
    if (!isReadOnly && manager.hasEntities()) {
      BoundEntities.flush(manager.resource());
    }
  }

  /** Ends the method. Only the first call counts. */
  final void leave(boolean commits) {
    if (hasLeft) {
      return;
    }
    hasLeft = true;
    boolean hasSucceeded = false;
    try {
      if (commits) {
        finish();
        if (hasOwnSessions()) {
          JtaRoots.methodEnds(transactions, staying);
        }
        hasSucceeded = true;
      }
    } finally {
      try {
        if (!hasSucceeded) {
          fail();
        }
      } finally {
        endSettings.run();
        close();
      }
    }
  }

  protected void finish() {
    if (hasOwnSessions()) {
      sessions.joinUnprepared(transactions);
      TransactionSynchronizationUtils.triggerBeforeCommit(definition.isReadOnly());
    }
    if (isMarked()) {
      throw new UnexpectedRollbackException("the method was marked for rollback");
    }
    if (!hasOwnSessions()) {
      flushAtEnd();
    } else if (!definition.isReadOnly()) {
      TransactionSynchronizationUtils.triggerFlush();
    }
  }

  /** Later SQL must see what a method has changed in a session that it shares. */
  protected void flushAtEnd() {
    flushShared(definition.isReadOnly());
  }

  /** No database can undo the method's statements alone. */
  protected void fail() {
    transaction.setRollbackOnly();
    if (transactions.getResource(JoinedMethod.class) == null) {
      transactions.putResource(JoinedMethod.class, definition.getName());
    }
  }

  /** The name of the first joined method that has failed the thread's transaction, or null. */
  static String failedIn(CovenantTransactionManager transactions) {
    return transactions.getTransaction() == null
        ? null
        : (String) transactions.getResource(JoinedMethod.class);
  }

  private void close() {
    if (!hasOwnSessions()) {
      TransactionSynchronizationManager.setCurrentTransactionReadOnly(wasReadOnly);
      restoreFlushMode.run();
      release();
      return;
    }
    List<TransactionSynchronization> waiting = new ArrayList<>();
    try {
      if (TransactionSynchronizationManager.isSynchronizationActive()) {
        TransactionSynchronizationUtils.triggerBeforeCompletion();
        waiting.addAll(TransactionSynchronizationManager.getSynchronizations());
      }
      TransactionSynchronizationManager.clear();
      release();
    } finally {
      resumeOuter.run();
      waiting.removeIf(RawPools.class::isInstance);
      waiting.addAll(last);
      Callbacks.awaitOutcome(transactions, waiting);
    }
  }
}
