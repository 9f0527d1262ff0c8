package covenant.jta.internal.xa;

import covenant.jta.internal.protocol.XaId;
import javax.transaction.xa.XAResource;

/** What a transaction and the scans both know of a branch in an XA resource. */
public class ResourceBranch {
  public enum Phase {
    NEW,
    ACTIVE,
    SUSPENDED,
    IDLE,
    PREPARED,
    DONE
  }

  public final XAResource xa;
  public final XaId id;
  public volatile Phase phase = Phase.NEW;

  /** An XA call has failed, so the connection should not serve another transaction. */
  public volatile boolean hasXaFailure;

  public ResourceBranch(XAResource xa, XaId id) {
    this.xa = xa;
    this.id = id;
  }
}
