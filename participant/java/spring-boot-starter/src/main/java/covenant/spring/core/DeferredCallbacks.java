package covenant.spring.core;

import covenant.jta.CovenantTransaction;
import covenant.jta.CovenantTransactionManager;
import java.util.List;
import org.springframework.transaction.jta.JtaAfterCompletionSynchronization;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * In a transaction that it did not begin, Spring calls afterCommit when the method returns, and
 * again after the commit. This takes the place of the method's callbacks, and passes on only the
 * real outcome.
 */
final class DeferredCallbacks implements TransactionSynchronization {
  private List<TransactionSynchronization> callbacks = List.of();

  private final CovenantTransactionManager transactions;

  /** The method is a nested transaction, whose parent gets the callbacks if it commits. */
  private final boolean isChild;

  private boolean hasMethodReturned;

  DeferredCallbacks(CovenantTransactionManager transactions, boolean isChild) {
    this.transactions = transactions;
    this.isChild = isChild;
  }

  /** Spring goes through a copy of the list, so the others still get this call. */
  @Override
  public void beforeCompletion() {
    callbacks =
        TransactionSynchronizationManager.getSynchronizations().stream()
            .filter(callback -> callback != this)
            .toList();
    TransactionSynchronizationManager.clearSynchronization();
    TransactionSynchronizationManager.initSynchronization();
    TransactionSynchronizationManager.registerSynchronization(this);
    CovenantTransaction transaction = transactions.getTransaction();
    if (transaction != null && transaction.isCalled()) {
      new CalledService(transaction).check(callbacks);
    }
  }

  @Override
  public void afterCommit() {
    if (hasMethodReturned) {
      new Callbacks.Waiting(callbacks).afterCommit();
    }
    hasMethodReturned = true;
  }

  @Override
  public void afterCompletion(int status) {
    TransactionSynchronization all = new Callbacks.Waiting(callbacks);
    if (isChild && status == STATUS_COMMITTED) {
      transactions.registerInterposedSynchronization(
          new JtaAfterCompletionSynchronization(List.of(all)));
    } else {
      all.afterCompletion(status);
    }
  }
}
