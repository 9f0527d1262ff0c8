package covenant.client;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.util.concurrent.ThreadLocalRandom;

/**
 * Repeats calls, and remembers whether any send may have run. After such a send, only an answer is
 * definite.
 */
final class Link {
  private static final long RETRY_BASE_MS = 25;
  private static final long RETRY_CAP_MS = 1_000;

  /** The longest pause in a cluster, where a takeover may end the trouble at any moment. */
  private static final long TAKEOVER_CAP_MS = 50;

  /** No try starts this close to the end, because it would turn a clear refusal into unknown. */
  private static final long ANSWER_MARGIN_NANOS = MILLISECONDS.toNanos(300);

  /** One try, which ends by {@code until} on the clock of {@link System#nanoTime}. */
  interface Try<T> {
    T send(Connection connection, long until) throws Failure;
  }

  final Dialer dialer;

  Link(Dialer dialer) {
    this.dialer = dialer;
  }

  /** Makes a call that changes nothing, so that an earlier try without an answer is harmless. */
  <Q, A> A ask(MethodDescriptor<Q, A> method, Q request, long timeoutNanos) {
    return ask((connection, until) -> connection.unary(method, request, until), timeoutNanos);
  }

  <T> T ask(Try<T> call, long timeoutNanos) {
    try {
      return persist(call, timeoutNanos);
    } catch (UnansweredException open) {
      throw open.laterRefusal() == null ? open : open.laterRefusal();
    }
  }

  <Q, A> A askOnce(MethodDescriptor<Q, A> method, Q request, long timeoutNanos) {
    return askOnce((to, until) -> to.unary(method, request, until), timeoutNanos);
  }

  <T> T askOnce(Try<T> call, long timeoutNanos) {
    try {
      return once(call, System.nanoTime() + timeoutNanos);
    } catch (Failure failure) {
      throw ended(failure, failure.mayHaveRun, 1);
    }
  }

  /** Makes a call that may be lost. It is tried once, and other calls never learn how it ended. */
  <Q, A> boolean tell(
      MethodDescriptor<Q, A> method, Q request, Metadata headers, long timeoutNanos) {
    long until = System.nanoTime() + timeoutNanos;
    try {
      return !dialer.isClosed()
          && dialer.connect(until).unary(method, request, headers, until) != null;
    } catch (Failure | RuntimeException lost) {
      return false;
    }
  }

  /** Makes a call that changes something and is safe to repeat. */
  <Q, A> A order(MethodDescriptor<Q, A> method, Q request, long timeoutNanos) {
    return persist((connection, until) -> connection.unary(method, request, until), timeoutNanos);
  }

  /**
   * Repeats a call until there is an answer, a final refusal, an interrupt, or the timeout ends.
   *
   * @throws NotRunException only if no send can have run
   * @throws UnansweredException otherwise
   */
  <T> T persist(Try<T> call, long timeoutNanos) {
    long until = System.nanoTime() + timeoutNanos;
    long lastStart = until - Math.min(ANSWER_MARGIN_NANOS, timeoutNanos / 8);
    boolean mayHaveRun = false;
    for (int tries = 1; ; tries++) {
      try {
        return once(call, until);
      } catch (Failure failure) {
        mayHaveRun |= failure.mayHaveRun;
        boolean awaitsOwner =
            dialer.isCluster()
                && (failure.refusal == null || failure.code == Status.Code.UNAVAILABLE);
        long pause = backoffNanos(tries, awaitsOwner ? TAKEOVER_CAP_MS : RETRY_CAP_MS);
        if (!isWorthRepeating(failure, mayHaveRun)
            || System.nanoTime() + pause - lastStart >= 0
            || dialer.isClosed()
            || !sleep(pause)) {
          throw ended(failure, mayHaveRun, tries);
        }
      }
    }
  }

  private <T> T once(Try<T> call, long until) throws Failure {
    if (dialer.isClosed() || Thread.currentThread().isInterrupted()) {
      String why = dialer.isClosed() ? "the client is closed" : "the thread was interrupted";
      throw Failure.neverLeft(why, null);
    }
    // No other exception may reach the caller, who would take it for a sign that nothing was sent.
    Connection connection;
    try {
      connection = dialer.connect(until);
    } catch (RuntimeException unexpected) {
      throw Failure.neverLeft(unexpected.toString(), unexpected);
    }
    try {
      return call.send(connection, until);
    } catch (Failure failure) {
      dialer.failed(connection, failure);
      throw failure;
    } catch (RuntimeException unexpected) {
      throw Failure.unanswered(Status.INTERNAL.withCause(unexpected));
    }
  }

  private static boolean isWorthRepeating(Failure failure, boolean mayHaveRun) {
    if (failure.refusal == null) {
      return failure.code != Status.Code.UNIMPLEMENTED;
    }
    // A caller can act on a clear overload. With an open outcome, waiting for room is better.
    return mayHaveRun ? failure.refusal.isTransient() : failure.code == Status.Code.UNAVAILABLE;
  }

  private CovenantException ended(Failure last, boolean mayHaveRun, int tries) {
    String why = last.getMessage();
    if (mayHaveRun) {
      String form =
          last.refusal == null
              ? "%s gave no answer in %d tries; the last one failed with %s"
              : "%s gave no answer to an earlier send, and refused try %d with %s";
      return new UnansweredException(form.formatted(dialer, tries, why), last);
    }
    if (last.refusal != null) {
      // A new exception has this thread's stack, and several callers may share one refusal.
      RefusedException refusal = last.refusal;
      String message = why.substring(refusal.reason().length() + ": ".length());
      return new RefusedException(refusal.code(), refusal.reason(), message, refusal.metadata());
    }
    return new NeverSentException(
        "nothing was sent to %s in %d tries (%s); check that it runs at this address"
            .formatted(dialer, tries, why),
        last.getCause());
  }

  /** The pause after a failed try, with jitter. Tries count from 1. */
  static long backoffNanos(int tries) {
    return backoffNanos(tries, RETRY_CAP_MS);
  }

  private static long backoffNanos(int tries, long capMs) {
    long full = MILLISECONDS.toNanos(Math.min(capMs, RETRY_BASE_MS << Math.min(tries - 1, 16)));
    return ThreadLocalRandom.current().nextLong(full / 2, full);
  }

  /** Returns false if the thread was interrupted, and leaves it so. */
  static boolean sleep(long nanos) {
    try {
      NANOSECONDS.sleep(nanos);
      return true;
    } catch (InterruptedException interrupt) {
      Thread.currentThread().interrupt();
      return false;
    }
  }
}
