package covenant.jta;

import static jakarta.transaction.Status.STATUS_ACTIVE;
import static jakarta.transaction.Status.STATUS_COMMITTED;
import static jakarta.transaction.Status.STATUS_PREPARING;
import static jakarta.transaction.Status.STATUS_ROLLEDBACK;
import static jakarta.transaction.Status.STATUS_ROLLING_BACK;
import static jakarta.transaction.Status.STATUS_UNKNOWN;

import covenant.jta.internal.commit.Completion;
import covenant.jta.internal.transaction.Core;
import covenant.jta.internal.transaction.Observations;
import covenant.jta.internal.transaction.Scope;
import jakarta.transaction.HeuristicMixedException;
import jakarta.transaction.Synchronization;
import java.util.Objects;
import java.util.concurrent.atomic.AtomicBoolean;

/** The status of a JTA transaction, and its end with the callbacks before and after it. */
final class Lifecycle {
  volatile int status = STATUS_ACTIVE;
  volatile Throwable callbackFailure;

  private final AtomicBoolean isEnding = new AtomicBoolean();
  private final CovenantTransaction root;
  private final CovenantTransactionManager transactions;
  private final Core core;
  private final Completion completion;
  private final Scope scope;

  Lifecycle(CovenantTransaction root) {
    this.root = root;
    this.transactions = root.transactions;
    this.core = root.core;
    this.completion = root.completion;
    this.scope = root.scope;
  }

  /** Commits. In a called service, it prepares the branches and writes the caller's receipt. */
  void finish() throws HeuristicMixedException, UnknownOutcomeException {
    beginEnd();
    int outcome = STATUS_ROLLEDBACK;
    Exception failure = null;
    try {
      beforeCompletion();
      beginPreparing();
      // Only an AbortedException shows that nothing took effect.
      outcome = STATUS_UNKNOWN;
      completion.finish();
      // A called service never learns the outcome.
      outcome = core.child == null ? STATUS_COMMITTED : STATUS_UNKNOWN;
    } catch (AbortedException e) {
      outcome = STATUS_ROLLEDBACK;
      failure = core.state.own(e);
    } catch (HeuristicMixedException | UnknownOutcomeException e) {
      failure = e;
      throw e;
    } finally {
      complete(outcome, failure);
    }
    if (failure instanceof AbortedException aborted) {
      completion.checkNoDissent();
      // The rollback may have found a partial effect.
      throw Objects.requireNonNullElse(core.state.partialEffect, aborted);
    }
  }

  void abort() {
    beginEnd();
    status = STATUS_ROLLING_BACK;
    complete(STATUS_ROLLEDBACK, core.state.failure());
  }

  private void beginEnd() {
    if (!isEnding.compareAndSet(false, true)) {
      throw ending();
    }
  }

  /** The callbacks may open branches and make calls, so they run in this transaction. */
  private void beforeCompletion() {
    CovenantTransaction other = transactions.bind(root);
    try {
      for (Synchronization next = nextBefore(); next != null; next = nextBefore()) {
        try {
          next.beforeCompletion();
        } catch (Exception e) {
          AbortedException explained = core.state.explain(e);
          String why = "work before the commit, such as a flush, failed: " + e;
          throw explained != null
              ? explained.of(core.state.id)
              : new TransactionAbortedException("BEFORE_COMPLETION_FAILED", why, e);
        }
      }
    } finally {
      transactions.bind(other);
    }
  }

  private Synchronization nextBefore() {
    core.state.check();
    checkUnmarked();
    return scope.synchronizations.nextBefore();
  }

  private void beginPreparing() {
    // Under this monitor, setRollbackOnly either precedes the last check or is refused.
    synchronized (core) {
      checkUnmarked();
      status = STATUS_PREPARING;
    }
  }

  private void checkUnmarked() {
    if (scope.isRollbackOnly) {
      throw new TransactionAbortedException(
          "ROLLBACK_ONLY", "the transaction was marked for rollback");
    }
  }

  private void complete(int outcome, Exception failure) {
    try {
      completion.cleanUp();
    } finally {
      status = outcome;
      transactions.unbind(root);
      Observations.report(core, outcome, failure);
      callbackFailure = scope.synchronizations.afterCompletion(outcome);
    }
  }

  void checkActive() {
    if (status != STATUS_ACTIVE) {
      throw ending();
    }
  }

  IllegalStateException ending() {
    return new IllegalStateException(
        "the transaction " + core.state.id + " is ending, or has ended");
  }
}
