package covenant.spring.core;

import jakarta.transaction.TransactionSynchronizationRegistry;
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

  /** Where the callbacks go if the method is a nested transaction that commits; otherwise null. */
  private final TransactionSynchronizationRegistry parent;

  DeferredCallbacks(TransactionSynchronizationRegistry parent) {
    this.parent = parent;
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
  }

  @Override
  public void afterCompletion(int status) {
    TransactionSynchronization all = new Callbacks.Waiting(callbacks);
    if (parent != null && status == STATUS_COMMITTED) {
      parent.registerInterposedSynchronization(new JtaAfterCompletionSynchronization(List.of(all)));
      return;
    }
    if (status == STATUS_COMMITTED) {
      all.afterCommit();
    }
    all.afterCompletion(status);
  }
}
