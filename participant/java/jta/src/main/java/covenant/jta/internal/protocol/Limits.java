package covenant.jta.internal.protocol;

import covenant.jta.TransactionAbortedException;
import java.time.Duration;

/** The timeouts that the application gave, each in milliseconds or {@link #NONE}. */
public record Limits(long timeoutMs, long lockTimeoutMs) {
  public static final long NONE = -1;
  public static final long DEFAULT_TIMEOUT_MS = 30_000;
  public static final long DEFAULT_LOCK_TIMEOUT_MS = 5_000;

  /** It stands for no deadline, and is short enough to compute with in nanoseconds. */
  public static final Duration FOREVER = Duration.ofDays(100 * 365);

  /** These limits, with each replaced by the one that is not null. */
  public Limits with(Duration timeout, Duration lockTimeout) {
    return new Limits(
        timeout == null ? timeoutMs : millis(timeout),
        lockTimeout == null ? lockTimeoutMs : millis(lockTimeout));
  }

  private static long millis(Duration timeout) {
    if (timeout.compareTo(Duration.ofMillis(1)) < 0) {
      String why = "the timeout is " + timeout + "; give at least 1 ms";
      throw new IllegalArgumentException(why, new TransactionAbortedException("BAD_ARGUMENT", why));
    }
    return (timeout.compareTo(FOREVER) < 0 ? timeout : FOREVER).toMillis();
  }
}
