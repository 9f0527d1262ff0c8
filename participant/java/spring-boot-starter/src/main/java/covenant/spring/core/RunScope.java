package covenant.spring.core;

import covenant.jta.CovenantTransaction;
import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import java.util.List;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;

/**
 * Tells Spring about a transaction of {@code Covenant.run} or of a caller, so that event listeners,
 * MyBatis and the like work there as in a {@code @Transactional} method.
 *
 * <p>What an outermost {@code @Transactional} method opens in it ends with that method. So no
 * EntityManager is left that would keep a nested transaction from beginning.
 */
final class RunScope implements TransactionSynchronization {
  private final SpringTransactions spring;
  private final Runnable resumeOuter;
  private boolean isCompleting;

  /** The outermost {@code @Transactional} method that is running, or null. */
  private TransactionStatus method;

  private Callbacks ofMethod;

  private RunScope(SpringTransactions spring) {
    this.spring = spring;
    resumeOuter = Callbacks.suspendWith(spring.sessions);
  }

  /** The result ends the scope with the transaction. */
  static Synchronization begin(SpringTransactions spring) {
    RunScope scope = new RunScope(spring);
    TransactionSynchronizationManager.initSynchronization();
    TransactionSynchronizationManager.setActualTransactionActive(true);
    TransactionSynchronizationManager.registerSynchronization(scope);
    CovenantTransaction transaction = spring.transactions.getTransaction();
    TransactionSynchronizationManager.registerSynchronization(new RawPools(transaction));
    scope.resume();
    try {
      spring.joinOpenSessions();
    } catch (RuntimeException e) {
      scope.end(Status.STATUS_ROLLEDBACK);
      throw e;
    }
    return new Synchronization() {
      @Override
      public void beforeCompletion() {
        spring.sessions.joinUnprepared(spring.transactions);
        TransactionSynchronizationUtils.triggerBeforeCommit(false);
        scope.releaseSessions();
        if (transaction.isCalled()) {
          spring.transactions.registerInterposedSynchronization(new CalledService(transaction));
        }
      }

      @Override
      public void afterCompletion(int status) {
        scope.end(status);
      }
    };
  }

  /** Null unless the thread's transaction is such a one. */
  static RunScope current() {
    return (RunScope) TransactionSynchronizationManager.getResource(RunScope.class);
  }

  @Override
  public void suspend() {
    TransactionSynchronizationManager.unbindResourceIfPossible(RunScope.class);
  }

  @Override
  public void resume() {
    if (!isCompleting) {
      TransactionSynchronizationManager.bindResource(RunScope.class, this);
    }
  }

  boolean hasMethod() {
    return method != null;
  }

  void enter(TransactionStatus status, TransactionDefinition definition) {
    ofMethod = new Callbacks();
    // An EntityManager that outlives a read-only method would never flush again if it joined there.
    spring.joinOpenSessions();
    method = status;
    TransactionSynchronizationManager.setCurrentTransactionName(definition.getName());
    TransactionSynchronizationManager.setCurrentTransactionReadOnly(definition.isReadOnly());
  }

  /** Ends a method. That does nothing unless it is the outermost one. */
  void leave(TransactionStatus status, boolean commits) {
    if (status != method) {
      return;
    }
    if (commits) {
      if (!status.isReadOnly() && !status.isRollbackOnly()) {
        status.flush();
      }
      ofMethod.added().forEach(callback -> callback.beforeCommit(status.isReadOnly()));
    }
    method = null;
    TransactionSynchronizationManager.setCurrentTransactionName(null);
    TransactionSynchronizationManager.setCurrentTransactionReadOnly(false);
    List<TransactionSynchronization> added = ofMethod.takeAdded();
    if (!added.isEmpty()) {
      TransactionSynchronizationManager.registerSynchronization(new Callbacks.Waiting(added));
    }
  }

  private void releaseSessions() {
    if (!isCompleting) {
      isCompleting = true;
      suspend();
      TransactionSynchronizationUtils.triggerBeforeCompletion();
    }
  }

  private void end(int jtaStatus) {
    if (!isCompleting && current() != this) {
      // The application has suspended the transaction, and never resumed it.
      return;
    }
    int status =
        switch (jtaStatus) {
          case Status.STATUS_COMMITTED -> STATUS_COMMITTED;
          case Status.STATUS_ROLLEDBACK -> STATUS_ROLLED_BACK;
          default -> STATUS_UNKNOWN;
        };
    try {
      releaseSessions();
      if (status == STATUS_COMMITTED) {
        new Callbacks.Waiting(TransactionSynchronizationManager.getSynchronizations())
            .afterCommit();
      }
    } finally {
      List<TransactionSynchronization> all =
          TransactionSynchronizationManager.getSynchronizations();
      TransactionSynchronizationManager.clear();
      TransactionSynchronizationUtils.invokeAfterCompletion(all, status);
      resumeOuter.run();
    }
  }
}
