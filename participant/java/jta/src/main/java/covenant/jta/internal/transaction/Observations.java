package covenant.jta.internal.transaction;

import static jakarta.transaction.Status.STATUS_COMMITTED;
import static jakarta.transaction.Status.STATUS_ROLLEDBACK;
import static java.lang.System.Logger.Level.WARNING;

import covenant.jta.Effect;
import covenant.jta.Errors;
import covenant.jta.TransactionObserver;
import covenant.jta.internal.support.Background;
import java.time.Duration;

/** Tells the observers how a transaction has ended. */
public final class Observations {
  private Observations() {}

  /** The failure is null if there was none. */
  public static void report(Core core, int status, Exception failure) {
    State state = core.state;
    if (state.partialEffect != null) {
      // JTA's rollback has no way to say it.
      Background.LOG.log(WARNING, "{0}: {1}", state.id, state.partialEffect.getMessage());
    }
    Exception error = state.partialEffect == null ? failure : state.partialEffect;
    Duration duration = Duration.ofNanos(System.nanoTime() - state.began);
    for (TransactionObserver observer : core.setup.observers) {
      try {
        observer.ended(
            outcome(core, status, error), Errors.reason(error), state.isGlobal, duration);
      } catch (Throwable e) {
        Background.LOG.log(WARNING, "an observer failed, which does not change the outcome", e);
      }
    }
  }

  private static String outcome(Core core, int status, Exception error) {
    if (Errors.effect(error) == Effect.PARTIAL) {
      return "partial";
    }
    return switch (status) {
      case STATUS_COMMITTED -> "committed";
      case STATUS_ROLLEDBACK -> "rolled_back";
      default -> core.child != null && error == null ? "prepared" : "unknown";
    };
  }
}
