package covenant.jta;

/**
 * The coordinator chose this transaction as the victim of a deadlock. All of it has failed, and
 * neither a savepoint nor a nested transaction undoes that. The message describes the cycle.
 */
public final class DeadlockException extends ConflictException {
  private static final long serialVersionUID = 1;

  private final boolean waitedForItself;

  /**
   * @hidden
   */
  public DeadlockException(String description, boolean waitedForItself, Throwable cause) {
    super("DEADLOCK", description, cause);
    this.waitedForItself = waitedForItself;
  }

  /** Whether one part of the transaction waited for another, so that a new run would fail too. */
  public boolean waitedForItself() {
    return waitedForItself;
  }
}
