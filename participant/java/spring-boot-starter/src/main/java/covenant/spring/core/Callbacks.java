package covenant.spring.core;

import covenant.jta.CovenantTransaction;
import covenant.jta.CovenantTransactionManager;
import covenant.jta.Errors;
import java.util.ArrayList;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Set;
import java.util.concurrent.atomic.LongAdder;
import org.apache.commons.logging.LogFactory;
import org.springframework.transaction.jta.JtaAfterCompletionSynchronization;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;

/**
 * Spring keeps one list of callbacks for a whole transaction. This remembers the list at one
 * moment, and finds those that a part of the transaction has added since.
 */
public final class Callbacks {
  /** How many callbacks in this process have failed after their transaction's commit. */
  public static final LongAdder FAILURES = new LongAdder();

  private final List<TransactionSynchronization> before =
      TransactionSynchronizationManager.getSynchronizations();

  public List<TransactionSynchronization> added() {
    Set<TransactionSynchronization> old = Collections.newSetFromMap(new IdentityHashMap<>());
    old.addAll(before);
    return TransactionSynchronizationManager.getSynchronizations().stream()
        .filter(callback -> !old.contains(callback))
        .toList();
  }

  /** Lets the added ones release their sessions, takes them off the thread, and returns them. */
  public List<TransactionSynchronization> takeAdded() {
    before.stream()
        .filter(RawPools.class::isInstance)
        .forEach(TransactionSynchronization::beforeCompletion);
    List<TransactionSynchronization> added = added();
    replaceWith(added);
    TransactionSynchronizationUtils.triggerBeforeCompletion();
    replaceWith(before);
    return added;
  }

  /**
   * Makes Spring run every afterCommit before it gives the caller the first error. That may also be
   * the error of a callback that another thread has left with the transaction.
   */
  static void runAllAfterCommit(CovenantTransaction transaction) {
    var callbacks = new ArrayList<>(TransactionSynchronizationManager.getSynchronizations());
    callbacks.add(
        new TransactionSynchronization() {
          @Override
          public void afterCommit() {
            transaction.throwCallbackFailure();
          }
        });
    replaceWith(List.of(new Waiting(callbacks)));
  }

  public static void replace(TransactionSynchronization old, TransactionSynchronization next) {
    replaceWith(
        TransactionSynchronizationManager.getSynchronizations().stream()
            .map(one -> one == old ? next : one)
            .toList());
  }

  private static void replaceWith(List<TransactionSynchronization> callbacks) {
    TransactionSynchronizationManager.clearSynchronization();
    TransactionSynchronizationManager.initSynchronization();
    callbacks.forEach(TransactionSynchronizationManager::registerSynchronization);
  }

  /** Takes the callbacks and the modes of a transaction off the thread. The result puts it back. */
  static Runnable suspend() {
    List<TransactionSynchronization> callbacks =
        TransactionSynchronizationManager.isSynchronizationActive()
            ? TransactionSynchronizationManager.getSynchronizations()
            : null;
    if (callbacks != null) {
      callbacks.forEach(TransactionSynchronization::suspend);
    }
    String name = TransactionSynchronizationManager.getCurrentTransactionName();
    boolean isReadOnly = TransactionSynchronizationManager.isCurrentTransactionReadOnly();
    Integer isolation = TransactionSynchronizationManager.getCurrentTransactionIsolationLevel();
    boolean isActive = TransactionSynchronizationManager.isActualTransactionActive();
    TransactionSynchronizationManager.clear();
    return () -> {
      TransactionSynchronizationManager.setCurrentTransactionName(name);
      TransactionSynchronizationManager.setCurrentTransactionReadOnly(isReadOnly);
      TransactionSynchronizationManager.setCurrentTransactionIsolationLevel(isolation);
      TransactionSynchronizationManager.setActualTransactionActive(isActive);
      if (callbacks != null) {
        TransactionSynchronizationManager.initSynchronization();
        for (TransactionSynchronization callback : callbacks) {
          callback.resume();
          TransactionSynchronizationManager.registerSynchronization(callback);
        }
      }
    };
  }

  /** Takes the sessions of the application's managers off the thread too. */
  static Runnable suspendWith(Sessions sessions) {
    Runnable resumeCallbacks = suspend();
    Runnable resumeSessions = sessions.suspend();
    return () -> {
      resumeSessions.run();
      resumeCallbacks.run();
    };
  }

  /** Keeps the callbacks of a method that has ended until the thread's transaction ends. */
  public static void awaitOutcome(
      CovenantTransactionManager transactions, List<TransactionSynchronization> callbacks) {
    if (callbacks.isEmpty()) {
      return;
    }
    if (!TransactionSynchronizationManager.isSynchronizationActive()) {
      transactions.registerInterposedSynchronization(
          new JtaAfterCompletionSynchronization(List.of(new Waiting(callbacks))));
      return;
    }
    if (holdResources(callbacks)) {
      TransactionSynchronizationManager.registerSynchronization(new Waiting(callbacks));
      return;
    }
    // Spring walks its list at each method, so a loop over methods must not make it longer.
    Object scope = transactions.getTransaction();
    for (TransactionSynchronization one : TransactionSynchronizationManager.getSynchronizations()) {
      if (one instanceof Idle idle && idle.scope == scope) {
        idle.callbacks.addAll(callbacks);
        return;
      }
    }
    TransactionSynchronizationManager.registerSynchronization(new Idle(callbacks, scope));
  }

  private static boolean holdResources(List<TransactionSynchronization> callbacks) {
    int bound = TransactionSynchronizationManager.getResourceMap().size();
    callbacks.forEach(TransactionSynchronization::suspend);
    boolean hold = TransactionSynchronizationManager.getResourceMap().size() != bound;
    callbacks.forEach(TransactionSynchronization::resume);
    return hold;
  }

  /** Waiting callbacks of one transaction or child, which have nothing on the thread. */
  private static final class Idle extends Waiting {
    private final Object scope;

    Idle(List<TransactionSynchronization> callbacks, Object scope) {
      super(new ArrayList<>(callbacks));
      this.scope = scope;
    }

    @Override
    public void suspend() {}

    @Override
    public void resume() {}

    @Override
    public void afterCommit() {
      withoutTransaction(super::afterCommit);
    }

    @Override
    public void afterCompletion(int status) {
      withoutTransaction(() -> super.afterCompletion(status));
    }

    /** The outermost method's EntityManager then refuses changes, which nothing would write. */
    private static void withoutTransaction(Runnable step) {
      boolean wasActive = TransactionSynchronizationManager.isActualTransactionActive();
      TransactionSynchronizationManager.setActualTransactionActive(false);
      try {
        step.run();
      } finally {
        TransactionSynchronizationManager.setActualTransactionActive(wasActive);
      }
    }
  }

  /** Callbacks that only wait for the outcome. */
  static class Waiting implements TransactionSynchronization {
    final List<TransactionSynchronization> callbacks;

    Waiting(List<TransactionSynchronization> callbacks) {
      this.callbacks = callbacks;
    }

    @Override
    public void suspend() {
      callbacks.forEach(TransactionSynchronization::suspend);
    }

    @Override
    public void resume() {
      callbacks.forEach(TransactionSynchronization::resume);
    }

    /** All run despite an error, because one of them may acknowledge a listener's message. */
    @Override
    public void afterCommit() {
      Throwable first = null;
      for (TransactionSynchronization callback : callbacks) {
        try {
          callback.afterCommit();
        } catch (Throwable e) {
          if (!Errors.reason(e).equals("CALLBACK_FAILED")) {
            Errors.markAfterCommit(e);
            FAILURES.increment();
          }
          if (first == null) {
            first = e;
          } else if (first != e) {
            first.addSuppressed(e);
          }
        }
      }
      if (first != null) {
        rethrow(first);
      }
    }

    @SuppressWarnings("unchecked") // Kotlin throws checked exceptions without declaring them.
    private static <E extends Throwable> void rethrow(Throwable error) throws E {
      throw (E) error;
    }

    /**
     * RabbitMQ's channels and event listeners work here. Plain Spring only logs their errors too.
     */
    @Override
    public void afterCompletion(int status) {
      if (status != STATUS_COMMITTED) {
        TransactionSynchronizationUtils.invokeAfterCompletion(callbacks, status);
        return;
      }
      for (TransactionSynchronization callback : callbacks) {
        try {
          callback.afterCompletion(status);
        } catch (Throwable e) {
          FAILURES.increment();
          String what =
              "the transaction has committed, but %s failed after that. A message that it had to send"
                  + " was not sent, unless only the broker's answer was lost. Do not repeat the"
                  + " transaction; emit an event for a message that must not be lost";
          LogFactory.getLog(Callbacks.class)
              .error(what.formatted(callback.getClass().getName()), e);
        }
      }
    }
  }
}
