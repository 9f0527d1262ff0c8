package covenant.jta.internal.transaction;

import static java.lang.System.Logger.Level.DEBUG;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import covenant.client.CovenantClient;
import covenant.client.CovenantException;
import covenant.jta.AbortedException;
import covenant.jta.ConflictException;
import covenant.jta.DeadlockException;
import covenant.jta.Effect;
import covenant.jta.TransactionAbortedException;
import covenant.jta.internal.protocol.Limits;
import covenant.jta.internal.support.Background;
import covenant.jta.internal.support.Causes;
import java.sql.SQLException;
import java.time.Duration;
import java.util.concurrent.atomic.AtomicReference;

/** Whether a transaction may still be used. Its branches and its calls share it. */
public final class State {
  private static final Duration DEADLOCK_TIMEOUT = Duration.ofSeconds(1);

  /** The longest timeout that PostgreSQL and many Java interfaces take. */
  private static final long MAX_WAIT_MS = Integer.MAX_VALUE;

  public final String id;
  public final Limits limits;
  public final boolean isTest;
  final long began = System.nanoTime();
  public final Scope root = new Scope(null, "");

  /** The only scope that may run SQL. */
  public volatile Scope innermost = root;

  /** Set once the coordinator is known to have aborted the transaction to break a deadlock. */
  public volatile DeadlockException deadlock;

  /** Set if a part of the work may have taken effect. No other error may hide it. */
  public volatile AbortedException partialEffect;

  /** The deadline, by {@link System#nanoTime}. */
  volatile long until;

  public volatile boolean isGlobal;

  /** A statement may commit by itself while there is only one database. */
  public volatile boolean allowsImplicitCommits;

  /** The first branch has left XA for such a statement, so it cannot be prepared. */
  public volatile boolean staysAlone;

  /** Such a statement may have committed, so no error can say that nothing took effect. */
  public volatile boolean hasCommittedPart;

  public volatile boolean hasEnded;

  /** The newest error of a statement that was a conflict. */
  public volatile SQLException conflict;

  private final AtomicReference<AbortedException> failure = new AtomicReference<>();

  private final CovenantClient client;

  State(Setup setup, String id, Limits limits) {
    this.client = setup.client;
    this.isTest = setup.testMode != null;
    this.limits = limits;
    this.id = id;
    boolean isGiven = limits.timeoutMs() != Limits.NONE;
    this.until =
        began + (isGiven ? MILLISECONDS.toNanos(limits.timeoutMs()) : Limits.FOREVER.toNanos());
  }

  /** Whether the coordinator decides it, and so may choose it as a deadlock's victim. */
  public boolean isCoordinated() {
    return isGlobal && !isTest;
  }

  public boolean hasDeadline() {
    return limits.timeoutMs() != Limits.NONE || isCoordinated();
  }

  /** Whether {@link #lockTimeoutMs} applies to more than the claim of a key. */
  public boolean hasLockTimeout() {
    return limits.lockTimeoutMs() != Limits.NONE || isCoordinated();
  }

  public long lockTimeoutMs() {
    long given = limits.lockTimeoutMs();
    return given == Limits.NONE ? Limits.DEFAULT_LOCK_TIMEOUT_MS : Math.min(given, MAX_WAIT_MS);
  }

  /** The time until the deadline, rounded up, and at least 1 because 0 turns timeouts off. */
  public long leftMs() {
    return Math.min(MAX_WAIT_MS, Math.max(0, NANOSECONDS.toMillis(until - System.nanoTime())) + 1);
  }

  /** The first error that failed the transaction, or null. */
  public AbortedException failure() {
    return failure.get();
  }

  /** Fails the transaction with an error after which a part of its work may have taken effect. */
  public AbortedException failPartly(String code, String message, Throwable cause) {
    partialEffect =
        new TransactionAbortedException(code, message, cause).withEffect(Effect.PARTIAL);
    return fail(partialEffect);
  }

  public boolean isLate() {
    return System.nanoTime() - until >= 0;
  }

  public boolean isDoomed() {
    return failure.get() != null || isLate();
  }

  /** Makes sure that the transaction does not commit, even if the application catches the error. */
  public AbortedException fail(AbortedException error) {
    failure.compareAndSet(null, own(error));
    return error;
  }

  /** Gives an error this transaction's id, and the effect of what it has committed. */
  public AbortedException own(AbortedException error) {
    return (hasCommittedPart ? error.withEffect(Effect.PARTIAL) : error).of(id);
  }

  public AbortedException fail(String code, String message) {
    return fail(new TransactionAbortedException(code, message));
  }

  public AbortedException tooLate(Throwable cause) {
    String why = "the transaction's deadline has passed; do less, or raise its timeout";
    return fail(new TransactionAbortedException("DEADLINE_EXCEEDED", why, cause));
  }

  void checkOpen() {
    if (hasEnded) {
      String why = "the transaction has ended; use it and its connections only before that";
      throw new TransactionAbortedException("ENDED", why).of(id);
    }
  }

  /** Throws unless the transaction can go on. */
  public void check() {
    checkOpen();
    checkUnfailed();
  }

  /** Throws unless work can be added to a scope. */
  public void check(Scope scope) {
    check();
    if (!scope.isOpen()) {
      String why = "the nested transaction has ended; use it only before that";
      AbortedException error = new TransactionAbortedException("ENDED", why).of(id);
      // After a commit, the application counts on this work. After an abort it does not.
      throw scope.heir() != scope && !scope.isMarked() ? fail(error) : error;
    }
  }

  /** Throws unless a scope may run SQL. */
  public void checkInnermost(Scope scope) {
    check(scope);
    if (scope != innermost) {
      throw fail(
          "NESTED",
          "a transaction ran SQL while its nested transaction was open, whose abort would undo"
              + " that SQL; run it before or after the child");
    }
  }

  /** Asks whether this transaction is a deadlock's victim. It is null if not, or if unanswered. */
  public DeadlockException findDeadlock(Throwable cause) {
    ask(cause);
    return deadlock;
  }

  /**
   * What a cancelled statement means. It is null if the coordinator knows of no deadlock. Asking
   * for longer would not help, because a standby that takes over knows no earlier deadlock.
   */
  ConflictException explainCancellation(Throwable cause) {
    if (ask(cause)) {
      return deadlock;
    }
    String why =
        "a statement was cancelled, perhaps to break a deadlock, and the coordinator did not"
            + " answer; run the transaction again";
    return new ConflictException(why, cause);
  }

  /** Asks the coordinator about a deadlock, and notes one. Returns false if there is no answer. */
  private boolean ask(Throwable cause) {
    try {
      if (deadlock == null && isCoordinated()) {
        client
            .getDeadlock(id, DEADLOCK_TIMEOUT)
            .ifPresent(found -> victim(found.getDescription(), found.getLength() == 1, cause));
      }
      return true;
    } catch (CovenantException e) {
      Background.LOG.log(DEBUG, "it is not known whether " + id + " was in a deadlock", e);
      return false;
    }
  }

  public DeadlockException victim(String description, boolean waitedForItself, Throwable cause) {
    DeadlockException error = new DeadlockException(description, waitedForItself, cause);
    error.of(id);
    deadlock = error;
    return error;
  }

  public void checkUnfailed() {
    if (failure.get() != null) {
      throw failure.get();
    }
    if (isLate()) {
      throw tooLate(null);
    }
  }

  /**
   * What an exception of the application means, however a framework has wrapped it. It is null
   * unless this transaction caused it, because the application may let another one's error pass.
   */
  public AbortedException explain(Throwable error) {
    if (deadlock != null) {
      return deadlock;
    }
    for (Throwable cause : Causes.of(error)) {
      if (cause == conflict) {
        return new ConflictException(cause.getMessage(), error).of(id);
      }
      if (cause instanceof AbortedException ours) {
        return ours.isUnusedSince(began) || ours.transactionId().equals(id) ? ours : null;
      }
    }
    return null;
  }
}
