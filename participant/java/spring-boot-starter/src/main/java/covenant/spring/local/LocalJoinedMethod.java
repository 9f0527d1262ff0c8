package covenant.spring.local;

import covenant.spring.core.BoundEntities;
import covenant.spring.core.Callbacks;
import covenant.spring.core.JoinedMethod;
import covenant.spring.core.JtaRoots;
import org.springframework.transaction.CannotCreateTransactionException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** A joined method whose manager opens and closes its sessions, unless it shares its caller's. */
final class LocalJoinedMethod extends JoinedMethod {
  private final Part part;
  private final long changesBefore = LocalCalls.changes();

  /** What a writing method adds to its caller's callbacks, if it shares them. Else null. */
  private Callbacks shared;

  /** Its EntityManager stays open until the outcome is known. */
  private boolean closesLate;

  LocalJoinedMethod(LocalTransactions spring, Part part) {
    super(spring, part.manager, part.definition);
    this.part = part;
  }

  @Override
  protected void begin(boolean isOutermost) {
    if (shares()) {
      shareSessions(true);
      if (!definition.isReadOnly() && TransactionSynchronizationManager.isSynchronizationActive()) {
        shared = new Callbacks();
      }
      return;
    }
    beginOwnSessions(() -> {
      part.begin();
      part.prepareSynchronization();
    });
    if (manager.hasEntities()) {
      SharedCaches.admit(
          transactions, BoundEntities.of(manager.resource()), definition.isReadOnly());
    }
  }

  /**
   * A method uses an EntityManager that the thread has, unless a router must choose again, or its
   * changes must stay unwritten.
   */
  private boolean shares() {
    if (Part.all().anyMatch(one -> one.local != null && one.manager.source() == manager.source())) {
      if (!manager.isPlain()) {
        throw new CannotCreateTransactionException(
            ("%s cannot begin, because another manager uses its data source in this transaction;"
                    + " use one manager for each data source")
                .formatted(manager.bean().getClass().getName()));
      }
      return true;
    }
    if (!manager.isPlain() || !manager.hasEntities()) {
      return false;
    }
    // As on any JTA provider, the caller may change what a read-only method such as findById gives
    // it.
    part.readsForCaller =
        definition.isReadOnly()
            && !wasReadOnly
            && TransactionSynchronizationManager.isActualTransactionActive()
            && JtaRoots.isCurrent(transactions)
            && !routesAgain();
    if (openEntities() == null) {
      return part.readsForCaller;
    }
    if (definition.isReadOnly() && Part.all().anyMatch(one -> one.isRoot)) {
      return JoinedEntities.isOlderAndJoined(transactions, manager.resource());
    }
    return !routesAgain();
  }

  @Override
  protected boolean isMarked() {
    return part.isRollbackOnly();
  }

  @Override
  protected void finish() {
    part.run(Step.PREPARE_FOR_COMMIT);
    if (shared != null) {
      shared.added().forEach(callback -> callback.beforeCommit(false));
    }
    super.finish();
    if (!definition.isReadOnly()) {
      part.flush();
    }
    boolean hasEntities = part.isBound() && manager.hasEntities();
    if (hasEntities && JoinedEntities.canKeepOpen(part)) {
      last.add(JoinedEntities.keepOpen(transactions, part));
      closesLate = true;
      return;
    }
    if (hasEntities && !definition.isReadOnly()) {
      last.add(SharedCaches.evictAtEnd(manager.resource()));
    }
    LocalCalls.endJoined(() -> part.run(Step.COMMIT));
  }

  @Override
  protected void flushAtEnd() {
    if (definition.isReadOnly()
        || !manager.hasEntities()
        || !JtaRoots.isCurrent(transactions)
        || !OwedFlushes.defer(transactions, manager.resource())) {
      super.flushAtEnd();
    }
  }

  @Override
  protected void fail() {
    if (!definition.isReadOnly() || hasChanged()) {
      super.fail();
    }
    LocalCalls.endJoined(() -> part.run(Step.ROLLBACK));
  }

  /** Whether a read-only method has changed something all the same. No database refuses that. */
  private boolean hasChanged() {
    return LocalCalls.changes() != changesBefore
        || (!hasOwnSessions()
            && manager.hasEntities()
            && BoundEntities.mayBeDirty(manager.resource()));
  }

  @Override
  protected void release() {
    if (closesLate) {
      Runnable close = part.closeLater();
      last.add(
          new TransactionSynchronization() {
            @Override
            public void afterCompletion(int status) {
              close.run();
            }
          });
    } else {
      part.close();
    }
    if (shared != null) {
      Callbacks.awaitOutcome(transactions, shared.takeAdded());
    }
  }
}
