package covenant.jta;

import covenant.jta.internal.transaction.Core;
import covenant.jta.internal.transaction.OpenCall;
import java.net.URI;
import java.util.Objects;

/**
 * One call to another service, over any transport. Send {@link #context}, and end the call with
 * {@link #accept} or {@link #drop}. Only the first end counts.
 */
public final class Call implements AutoCloseable {
  /** The request's header or metadata that carries {@link #context}. */
  public static final String CONTEXT_HEADER = "covenant-context";

  /** The response's header or metadata that carries the receipt. */
  public static final String RECEIPT_HEADER = "covenant-receipt";

  /** The largest response that the library's HTTP hooks and its filter keep in memory. */
  public static final int MAX_BODY_BYTES = 16 << 20;

  private final Core core;
  final OpenCall call;

  Call(Core core, OpenCall call) {
    this.core = core;
    this.call = call;
  }

  /** What the tree of a transaction calls an HTTP request: its host and path. */
  public static String targetOf(URI uri) {
    return Objects.toString(uri.getHost(), "") + Objects.toString(uri.getPath(), "");
  }

  /** The value of the header covenant-context. */
  public String context() {
    return core.promotion.context(call.child());
  }

  /**
   * Adds the service's work, after a complete and successful response.
   *
   * @param receipt the header covenant-receipt, or null if there is none
   * @throws AbortedException if the receipt is missing or wrong, which fails the transaction
   */
  public void accept(String receipt) {
    core.endCall(call, receipt, true);
  }

  /**
   * Gives the service's work up. The transaction can go on, and may call again.
   *
   * @param receipt the header covenant-receipt, or null if there is none
   */
  public void drop(String receipt) {
    core.endCall(call, receipt, false);
  }

  /** Fails the transaction unless the call has ended, because its work may have been forgotten. */
  @Override
  public void close() {
    core.closeCall(call);
  }
}
