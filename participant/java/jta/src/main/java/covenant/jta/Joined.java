package covenant.jta;

import covenant.jta.internal.protocol.Receipts;
import covenant.jta.internal.transaction.Core;
import jakarta.transaction.HeuristicMixedException;

/**
 * A called service's part of its caller's transaction. It is the thread's transaction until it is
 * closed, and closing rolls it back unless it was prepared.
 */
public final class Joined implements AutoCloseable {
  private final CovenantTransaction transaction;

  Joined(CovenantTransaction transaction) {
    this.transaction = transaction;
  }

  /**
   * Prepares the work, and returns the receipt. Call it before the first byte of the response.
   *
   * @throws AbortedException if the work was rolled back instead
   */
  public String prepare() {
    try {
      transaction.lifecycle.finish();
    } catch (HeuristicMixedException | UnknownOutcomeException e) {
      throw new IllegalStateException("a called service failed to commit in test mode", e);
    } finally {
      // Later SQL must fail, and not take effect by itself.
      transaction.transactions.bind(transaction);
    }
    return transaction.completion.receipt;
  }

  /**
   * Fails this part if the response has a receipt already. That one would be replaced by one that
   * is just as valid, so the caller would commit without its work.
   *
   * @param receipt the response's header covenant-receipt, or null if there is none
   * @throws AbortedException if there is one
   */
  public void refuseInnerReceipt(String receipt) {
    if (receipt != null) {
      Core core = transaction.core;
      core.release(Receipts.read(receipt, core.child));
      String why =
          "the response has a receipt already; apply the filter once, make calls through Covenant,"
              + " and pass on neither covenant-context nor covenant-receipt";
      throw core.state.fail("JOINED_TWICE", why);
    }
  }

  /**
   * Whether an error of the service's code was caused by a conflict, so that a new run may succeed.
   */
  public boolean isConflict(Throwable error) {
    return transaction.core.state.explain(error) instanceof ConflictException;
  }

  @Override
  public void close() {
    transaction.transactions.abandon(transaction);
  }
}
