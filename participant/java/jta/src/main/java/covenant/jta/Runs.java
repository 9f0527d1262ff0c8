package covenant.jta;

import covenant.jta.internal.commit.Completion;
import covenant.jta.internal.protocol.Limits;
import covenant.jta.internal.transaction.Core;
import covenant.jta.internal.transaction.Setup;
import covenant.jta.internal.transaction.State;
import jakarta.transaction.HeuristicMixedException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;

/** One call of {@link Covenant#run}: it repeats a block until the outcome is known. */
final class Runs<T, E extends Exception> {
  /** This many waits for a key outlast the default deadline of the run that holds the key. */
  static final int MAX_RUNS = 10;

  /** How often a deadlock's victim is repeated. These runs do not count towards MAX_RUNS. */
  static final int MAX_DEADLOCKS = 50;

  private static final long DEADLOCK_PAUSE_MS = 10;
  private static final long MAX_DEADLOCK_PAUSE_MS = 100;
  private static final long FIRST_PAUSE_MS = 20;
  private static final long MAX_PAUSE_MS = 1_000;

  private record InDoubt<T>(Completion completion, T value) {}

  private final CovenantTransactionManager transactions;
  private final Setup setup;
  private final String key;
  private final Block<T, E> block;
  private final Map<String, InDoubt<T>> inDoubt = new HashMap<>();

  /** The open doubt, or null. Only a later run that claims the key or finds it used ends it. */
  private UnknownOutcomeException unknown;

  private int runs;
  private int deadlocks;

  Runs(CovenantTransactionManager transactions, Setup setup, String key, Block<T, E> block) {
    this.transactions = transactions;
    this.setup = setup;
    this.key = key;
    this.block = block;
  }

  Done<T> run(Limits limits) throws E, UnknownOutcomeException, HeuristicMixedException {
    // Every run is as old as the first, so that it cannot be the youngest in a deadlock for ever.
    long firstRunMs = System.currentTimeMillis();
    while (true) {
      CovenantTransaction transaction =
          transactions.beginManaged(() -> Core.begin(setup, firstRunMs, limits));
      State state = transaction.core.state;
      AbortedException aborted = null;
      try {
        Done<T> done = once(transaction);
        if (done != null) {
          return done;
        }
      } catch (Exception e) {
        boolean hasBlockFailed = transaction.isActive();
        transactions.abandon(transaction);
        if (state.partialEffect != null) {
          // A new run would repeat what has taken effect, and the block's error would hide that.
          if (e != state.partialEffect) {
            state.partialEffect.addSuppressed(e);
          }
          throw state.partialEffect;
        }
        if (Errors.reason(e).equals(Errors.CALLBACK_FAILED)) {
          // This transaction has committed, or a separate one that its block has begun.
          throw e;
        }
        if (hasBlockFailed && transaction.core.hasFailedCall) {
          // The cancelled statement may have been the other service's.
          state.findDeadlock(e);
        }
        aborted = state.explain(e);
        if (unknown == null && !isWorthRepeating(aborted, transaction.core)) {
          throwRemainingDoubt(e);
          throw e;
        }
        if (e instanceof HeuristicMixedException heuristic) {
          throw heuristic;
        }
      } finally {
        transactions.abandon(transaction);
      }
      if (!(state.deadlock == null ? pauseAfterFailure() : pauseAfter(state.deadlock))) {
        if (unknown != null) {
          throw unknown;
        }
        throwRemainingDoubt(aborted);
        throw aborted.of(state.id);
      }
    }
  }

  /** Throws if an earlier run may have committed, which the last run's error would deny. */
  private void throwRemainingDoubt(Exception last) throws UnknownOutcomeException {
    if (last instanceof HeuristicMixedException || last instanceof UnknownOutcomeException) {
      return;
    }
    for (InDoubt<T> earlier : inDoubt.values()) {
      UnknownOutcomeException doubt = earlier.completion.decision.remainingDoubt();
      if (doubt != null) {
        // As a cause, the last error would reach the application's handler for plain failures.
        doubt.addSuppressed(last);
        throw doubt;
      }
    }
  }

  private static boolean isWorthRepeating(AbortedException error, Core core) {
    return error instanceof ConflictException
        || (error != null && (error.code().equals("OTHER_LOG") || core.promotion.isWorthRepeating));
  }

  /** Runs the block once. Returns null if it is unknown whether the key has taken effect. */
  private Done<T> once(CovenantTransaction transaction)
      throws E, UnknownOutcomeException, HeuristicMixedException {
    if (key != null) {
      try {
        transaction.claim(key);
      } catch (AlreadyDoneException e) {
        transactions.abandon(transaction);
        InDoubt<T> own = inDoubt.get(e.earlierId());
        return own == null
            ? new Done<>(null, true, e.earlierId(), List.of())
            : new Done<>(own.value, false, e.earlierId(), own.completion.decision.confirm());
      } catch (KeyInUseException e) {
        if (unknown == null) {
          unknown = new UnknownOutcomeException("KEY_IN_USE", transaction.id(), e.getMessage(), e);
        }
        return null;
      }
      // This run has the key, so every earlier one was rolled back, or its database has lost it.
      unknown = null;
    }
    T value = block.run(transaction);
    try {
      transaction.lifecycle.finish();
    } catch (UnknownOutcomeException e) {
      // A new run would find the key on the primary, and report a success.
      if (key == null || e.reason().equals("NOT_REPLICATED")) {
        throw e;
      }
      unknown = e;
      inDoubt.put(transaction.id(), new InDoubt<>(transaction.completion, value));
      return null;
    }
    transaction.<E>throwCallbackFailure();
    return new Done<>(value, false, transaction.id(), transaction.pending());
  }

  /** Returns false if there is to be no further run. */
  private boolean pauseAfterFailure() {
    long longest = Math.min(MAX_PAUSE_MS, FIRST_PAUSE_MS << runs);
    return ++runs < MAX_RUNS && pause(longest / 2, longest);
  }

  private boolean pauseAfter(DeadlockException deadlock) {
    return !deadlock.waitedForItself()
        && ++deadlocks <= MAX_DEADLOCKS
        && pause(0, Math.min(MAX_DEADLOCK_PAUSE_MS, deadlocks * DEADLOCK_PAUSE_MS));
  }

  /** Returns false if the thread was interrupted. */
  private static boolean pause(long shortestMs, long longestMs) {
    try {
      Thread.sleep(ThreadLocalRandom.current().nextLong(shortestMs, longestMs + 1));
      return true;
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      return false;
    }
  }
}
