package covenant.jta;

import covenant.client.NotRunException;
import covenant.jta.internal.support.Causes;
import java.sql.SQLException;
import java.sql.SQLTransactionRollbackException;

/**
 * The transaction cannot commit. Nothing of it takes effect, unless {@link #effect} says otherwise.
 * From the commit of a nested transaction, it may concern only that child.
 *
 * <p>Where a standard prescribes another type, this is the cause of that {@code SQLException} or
 * {@code RollbackException}.
 */
public class AbortedException extends RuntimeException {
  private static final long serialVersionUID = 1;

  private final String code;
  private String reason;
  private Effect effect = Effect.NOTHING;
  private volatile String transactionId = "";

  /** The application has made it, and may throw it in any number of transactions. */
  private transient volatile boolean isApplications;

  private transient volatile long stampedAt;

  AbortedException(String code, String message, Throwable cause) {
    super(code + ": " + message, Causes.shown(message, cause));
    this.code = code;
    this.reason = code;
  }

  /**
   * @hidden
   */
  public static AbortedException refused(NotRunException refusal) {
    String why = refusal.getMessage().substring(refusal.reason().length() + ": ".length());
    return new TransactionAbortedException(refusal.reason(), why, refusal);
  }

  /** A stable name such as DEADLINE_EXCEEDED. After a NO vote it is the participant's own. */
  public String code() {
    return code;
  }

  /** The name of the failure in all of Covenant's libraries. It is mostly equal to the code. */
  public String reason() {
    return reason;
  }

  /** What has become of the transaction's work. */
  public Effect effect() {
    return effect;
  }

  /**
   * @hidden
   */
  public AbortedException withReason(String shared) {
    reason = shared;
    return this;
  }

  /**
   * @hidden
   */
  public final AbortedException withEffect(Effect other) {
    effect = other;
    return this;
  }

  /** The transaction that failed, or an empty text if there is none. */
  public String transactionId() {
    return transactionId;
  }

  /**
   * @hidden
   */
  public AbortedException of(String id) {
    if (transactionId.isEmpty() || isApplications) {
      stampedAt = System.nanoTime();
      transactionId = id;
    }
    return this;
  }

  /**
   * Whether it is the application's own conflict, and has ended no transaction since a time.
   *
   * @hidden
   */
  public boolean isUnusedSince(long nanoTime) {
    if (this instanceof ConflictException && transactionId.isEmpty()) {
      isApplications = true;
      return true;
    }
    return isApplications && stampedAt - nanoTime < 0;
  }

  /**
   * @hidden
   */
  public SQLException forJdbc() {
    // Spring and Hibernate turn this type and state into their exceptions for a deadlock.
    return this instanceof ConflictException
        ? new SQLTransactionRollbackException(getMessage(), "40001", this)
        : new SQLException(getMessage(), "25000", this);
  }
}
