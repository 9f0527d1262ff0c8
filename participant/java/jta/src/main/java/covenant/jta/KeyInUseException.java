package covenant.jta;

/**
 * Another transaction holds the key. This one rolls back, but the other may commit, so the outcome
 * of the key is unknown. Run again later with the same key.
 */
public final class KeyInUseException extends AbortedException {
  private static final long serialVersionUID = 1;

  /**
   * @hidden
   */
  public KeyInUseException(Throwable cause) {
    super(
        "KEY_IN_USE", "another run holds the key, and may have committed; run again later", cause);
    withEffect(Effect.UNKNOWN);
  }
}
