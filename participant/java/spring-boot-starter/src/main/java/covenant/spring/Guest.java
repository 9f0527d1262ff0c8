package covenant.spring;

import covenant.jta.ConnectionHook.Owner;
import covenant.jta.CovenantTransaction;
import covenant.jta.CovenantTransactionManager;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.CannotCreateTransactionException;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.support.ResourceHolderSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;

/**
 * A method of one manager in a transaction that another has begun. Without Covenant it would have a
 * transaction of its own, so it has its own sessions, routing and modes. Only its commit waits.
 */
final class Guest {
  private final CovenantTransactionManager transactions;
  private final Part part;
  private final boolean wasReadOnly =
      TransactionSynchronizationManager.isCurrentTransactionReadOnly();

  /** Null if the method uses sessions that are on the thread already. */
  private Runnable resumeOuter;

  /** What a writing method adds to its caller's callbacks, if it shares them. Else null. */
  private Callbacks shared;

  private final long changesBefore;
  private Runnable restoreFlushMode = () -> {};
  private Runnable closeSessions;
  private boolean hasLeft;

  /**
   * @param isOutermost no other method is running in the transaction, so its modes are set
   */
  Guest(
      CovenantTransactionManager transactions,
      LocalManager manager,
      TransactionDefinition definition,
      boolean isOutermost) {
    this.transactions = transactions;
    boolean shares =
        (isOutermost && !manager.isDriven()) || shares(manager, definition.isReadOnly());
    part = new Part(manager, definition, transactions.getTransaction(), false);
    closeSessions = part::close;
    changesBefore = LocalCalls.changes();
    try {
      if (!shares) {
        // The method must see what its caller has changed.
        flushShared(wasReadOnly);
        resumeOuter = Callbacks.suspend();
        beginOwn(manager, definition);
      } else if (!isOutermost || manager.isDriven()) {
        share(manager, definition);
      }
    } catch (RuntimeException | Error e) {
      close(List.of());
      throw e;
    }
  }

  /**
   * A method uses an EntityManager that the thread has, unless a router must choose again, or its
   * changes must stay unwritten.
   */
  private boolean shares(LocalManager manager, boolean isReadOnly) {
    if (Part.all().anyMatch(one -> one.local != null && one.manager.source() == manager.source())) {
      if (!manager.isPlain()) {
        throw new CannotCreateTransactionException(
            ("%s cannot begin, because another manager uses its data source in this transaction;"
                    + " use one manager for each data source")
                .formatted(manager.own().getClass().getName()));
      }
      return true;
    }
    if (!manager.isPlain()) {
      return false;
    }
    boolean routes = Routes.isRouter(manager.source());
    if (manager.hasEntities()
        && TransactionSynchronizationManager.getResource(manager.resource())
            instanceof ResourceHolderSupport open) {
      if (isReadOnly && manager.isDriven() && Part.all().anyMatch(one -> one.isRoot)) {
        return JoinedEntities.isOlderAndJoined(transactions, manager.resource());
      }
      return !routes || !open.isSynchronizedWithTransaction();
    }
    return !manager.isDriven() && !routes;
  }

  Part part() {
    return part;
  }

  boolean hasOwnSessions() {
    return resumeOuter != null;
  }

  private void beginOwn(LocalManager manager, TransactionDefinition definition) {
    if (manager.isDriven()) {
      part.begin();
    }
    part.prepareSynchronization();
    TransactionSynchronizationManager.registerSynchronization(RawPools.WATCH);
    if (!manager.isDriven()) {
      setIsolation(manager, definition.getIsolationLevel());
    } else if (manager.hasEntities()) {
      SharedCaches.admit(
          transactions, BoundEntities.of(manager.resource()), definition.isReadOnly());
    }
  }

  private void share(LocalManager manager, TransactionDefinition definition) {
    setIsolation(manager, definition.getIsolationLevel());
    if (definition.isReadOnly()) {
      return;
    }
    if (manager.hasEntities()) {
      restoreFlushMode =
          BoundEntities.allowWrites(manager.resource(), wasReadOnly || manager.isDriven());
    }
    TransactionSynchronizationManager.setCurrentTransactionReadOnly(false);
    if (manager.isDriven() && TransactionSynchronizationManager.isSynchronizationActive()) {
      shared = new Callbacks();
    }
  }

  private static void setIsolation(LocalManager manager, int level) {
    if (level != TransactionDefinition.ISOLATION_DEFAULT) {
      LocalCalls.begin(Owner.GUEST, () -> setIsolationOfBranch(manager, level));
    }
  }

  private static void setIsolationOfBranch(LocalManager manager, int level) {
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
    if (!isReadOnly && part.manager.hasEntities()) {
      BoundEntities.flush(part.manager.resource());
    }
  }

  /** Ends the method. Only the first call counts. */
  void leave(boolean commits) {
    if (hasLeft) {
      return;
    }
    hasLeft = true;
    List<TransactionSynchronization> last = new ArrayList<>();
    boolean hasSucceeded = false;
    try {
      if (commits) {
        finish(last);
        hasSucceeded = true;
      }
    } finally {
      try {
        if (!hasSucceeded) {
          fail();
        }
      } finally {
        close(last);
      }
    }
  }

  private void finish(List<TransactionSynchronization> last) {
    boolean isReadOnly = part.definition.isReadOnly();
    part.run("prepareForCommit");
    if (hasOwnSessions()) {
      SpringTransactions.joinUnpreparedSessions(transactions);
      TransactionSynchronizationUtils.triggerBeforeCommit(isReadOnly);
    } else if (shared != null) {
      shared.added().forEach(callback -> callback.beforeCommit(false));
    }
    if (part.isRollbackOnly()) {
      throw new UnexpectedRollbackException("the method was marked for rollback");
    }
    if (!hasOwnSessions()) {
      flushShared(isReadOnly);
    } else if (!isReadOnly) {
      TransactionSynchronizationUtils.triggerFlush();
      part.flush();
    }
    boolean hasEntities = part.isBound() && part.manager.hasEntities();
    if (hasEntities && JoinedEntities.canKeepOpen(part)) {
      last.add(JoinedEntities.keepOpen(transactions, part));
      closeSessions =
          () -> {
            Runnable close = part.closeLater();
            last.add(
                new TransactionSynchronization() {
                  @Override
                  public void afterCompletion(int status) {
                    close.run();
                  }
                });
          };
      return;
    }
    if (hasEntities && !isReadOnly) {
      last.add(SharedCaches.evictAtEnd(part.manager.resource()));
    }
    LocalCalls.endGuest(() -> part.run("doCommit"));
  }

  /** Whether a read-only method has changed something all the same. No database refuses that. */
  private boolean hasChanged() {
    return LocalCalls.changes() != changesBefore
        || (!hasOwnSessions()
            && part.manager.hasEntities()
            && BoundEntities.mayBeDirty(part.manager.resource()));
  }

  /** No database can undo the method's statements alone. */
  private void fail() {
    if (!part.definition.isReadOnly() || !part.manager.isDriven() || hasChanged()) {
      part.transaction.setRollbackOnly();
      if (transactions.getResource(Guest.class) == null && part.definition.getName() != null) {
        transactions.putResource(Guest.class, part.definition.getName());
      }
    }
    LocalCalls.endGuest(() -> part.run("doRollback"));
  }

  /** Why the thread's transaction cannot commit, if a guest has failed. Else null. */
  static String failureIn(CovenantTransactionManager transactions) {
    CovenantTransaction transaction = transactions.getTransaction();
    Object method = transaction == null ? null : transactions.getResource(Guest.class);
    return method == null
        ? null
        : ("%s has failed, and the databases commit together, so all were rolled back; to go on"
                + " after its failure, give that method the propagation REQUIRES_NEW")
            .formatted(method);
  }

  private void close(List<TransactionSynchronization> last) {
    if (!hasOwnSessions()) {
      TransactionSynchronizationManager.setCurrentTransactionReadOnly(wasReadOnly);
      restoreFlushMode.run();
      part.close();
      if (shared != null) {
        Callbacks.awaitOutcome(transactions, shared.takeAdded());
      }
      return;
    }
    List<TransactionSynchronization> waiting = new ArrayList<>();
    try {
      if (TransactionSynchronizationManager.isSynchronizationActive()) {
        TransactionSynchronizationUtils.triggerBeforeCompletion();
        waiting.addAll(TransactionSynchronizationManager.getSynchronizations());
      }
      TransactionSynchronizationManager.clear();
      closeSessions.run();
    } finally {
      resumeOuter.run();
      waiting.remove(RawPools.WATCH);
      waiting.addAll(last);
      Callbacks.awaitOutcome(transactions, waiting);
    }
  }
}
