package covenant.jta;

/** The key has taken effect in an earlier transaction, so this one rolls back. */
public final class AlreadyDoneException extends AbortedException {
  private static final long serialVersionUID = 1;

  private final String key;
  private final String earlierId;

  /**
   * @hidden
   */
  public AlreadyDoneException(String key, String earlierId) {
    super(
        "ALREADY_DONE",
        "the key '" + key + "' has taken effect in the transaction " + earlierId,
        null);
    withEffect(Effect.EARLIER);
    this.key = key;
    this.earlierId = earlierId;
  }

  /** The key that was used. Compare it with yours if the code that you call claims keys too. */
  public String key() {
    return key;
  }

  /** The transaction that used the key. */
  public String earlierId() {
    return earlierId;
  }
}
