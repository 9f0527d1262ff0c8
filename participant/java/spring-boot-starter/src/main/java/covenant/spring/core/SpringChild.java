package covenant.spring.core;

import covenant.jta.internal.hooks.NestingHook;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;

/** Ends the callbacks that a child has added, which include its EntityManager, with its abort. */
final class SpringChild implements NestingHook.Child {
  static final String REFUSAL =
      "an EntityManager is open, whose entities a nested transaction cannot undo; use entities"
          + " only in @Transactional methods that end before the child or run inside it, under"
          + " Covenant.run, and set spring.jpa.open-in-view=false";

  private static final String FACTORY = "jakarta.persistence.EntityManagerFactory";

  private final Callbacks callbacks = new Callbacks();

  private SpringChild() {}

  /**
   * No way of sharing an EntityManager with a child is safe. Without a clear after the abort, it
   * writes the child's changes later. With one, it silently loses the parent's later changes.
   */
  static NestingHook.Child begin(Sessions sessions) {
    sessions.makeRoomForChild();
    if (TransactionSynchronizationManager.getResourceMap().keySet().stream()
        .anyMatch(key -> Proxies.is(key, FACTORY))) {
      throw new IllegalStateException(REFUSAL);
    }
    return TransactionSynchronizationManager.isSynchronizationActive()
        ? new SpringChild()
        : new NestingHook.Child() {};
  }

  @Override
  public void flush() {
    if (!TransactionSynchronizationManager.isCurrentTransactionReadOnly()) {
      callbacks.added().forEach(TransactionSynchronization::flush);
    }
  }

  @Override
  public void discard() {
    TransactionSynchronizationUtils.invokeAfterCompletion(
        callbacks.takeAdded(), TransactionSynchronization.STATUS_ROLLED_BACK);
  }
}
