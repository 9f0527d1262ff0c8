package covenant.jta;

import covenant.jta.internal.support.Causes;
import jakarta.transaction.SystemException;

/**
 * The transaction may have committed, or may still commit. This is not a failure: repeat the work
 * only with the same key, or follow the message.
 */
public final class UnknownOutcomeException extends SystemException {
  private static final long serialVersionUID = 1;

  private final String transactionId;
  private final String reason;

  /**
   * @hidden
   */
  public UnknownOutcomeException(String reason, String transactionId, String why, Throwable cause) {
    super("the outcome of " + transactionId + " is unknown, and it may have committed: " + why);
    this.transactionId = transactionId;
    this.reason = reason;
    initCause(Causes.shown(why, cause));
  }

  /**
   * For a commit in one phase that got no answer.
   *
   * @hidden
   */
  public static UnknownOutcomeException unconfirmed(
      String name, String id, String why, Throwable cause) {
    String text =
        "%1$s did not confirm the commit (%2$s). The coordinator cannot tell. Repeat the"
            + " work only under the same key; without one, look for its changes in %1$s once that"
            + " session has ended there";
    return new UnknownOutcomeException("CONNECTION_LOST", id, text.formatted(name, why), cause);
  }

  /** The transaction's id. With the reason UNKNOWN, {@code covenant tx get} finds its outcome. */
  public String transactionId() {
    return transactionId;
  }

  /** UNKNOWN, CONNECTION_LOST, NOT_REPLICATED or KEY_IN_USE. */
  public String reason() {
    return reason;
  }

  /** Always UNKNOWN. */
  public Effect effect() {
    return Effect.UNKNOWN;
  }
}
