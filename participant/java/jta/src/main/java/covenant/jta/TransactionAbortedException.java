package covenant.jta;

/**
 * What the library throws as an {@link AbortedException}. Spring's web stacks take any error whose
 * class has exactly that simple name for a client that has gone, and may then answer 200.
 *
 * @hidden
 */
public final class TransactionAbortedException extends AbortedException {
  private static final long serialVersionUID = 1;

  public TransactionAbortedException(String code, String message) {
    this(code, message, null);
  }

  public TransactionAbortedException(String code, String message, Throwable cause) {
    super(code, message, cause);
  }
}
