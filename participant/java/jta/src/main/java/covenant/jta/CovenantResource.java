package covenant.jta;

import java.util.Objects;
import java.util.function.Supplier;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;

/**
 * A resource manager that has no agent, such as a message broker. The application finishes its
 * branches, and every replica scans it for those that another one has left.
 */
public final class CovenantResource {
  /** Connects to the resource manager for the scans. */
  @FunctionalInterface
  public interface Connector {
    /** Opens a connection that no transaction uses. It is kept until a call on it fails. */
    Link connect() throws Exception;
  }

  /** The XAResource of a connection, and what closes that connection. */
  public record Link(XAResource resource, AutoCloseable connection) {}

  final String tag;
  final Recovery recovery;

  private final String name;

  CovenantResource(String name, Supplier<String> url, Connector connector, Setup setup) {
    this.name = name;
    this.tag = Global.tag(name);
    this.recovery = new Recovery(name, url, connector, setup);
  }

  /** The name under which the coordinator and its operators know it. */
  public String name() {
    return name;
  }

  /**
   * Makes an XAResource of this resource manager acceptable to {@code enlistResource}. While it is
   * enlisted, the abort of a nested transaction fails the whole transaction.
   */
  public XAResource named(XAResource resource) {
    return new Named(this, Objects.requireNonNull(resource, "resource"), false);
  }

  /**
   * As {@link #named}, for a caller that enlists it again before each use. A nested transaction
   * that has not used it can then abort alone.
   */
  public XAResource watched(XAResource resource) {
    return new Named(this, Objects.requireNonNull(resource, "resource"), true);
  }

  /** The library calls {@code own} directly. The methods here are for pools that wrap it. */
  record Named(CovenantResource resource, XAResource own, boolean isWatched) implements XAResource {
    @Override
    public void start(Xid xid, int flags) throws XAException {
      own.start(xid, flags);
    }

    @Override
    public void end(Xid xid, int flags) throws XAException {
      own.end(xid, flags);
    }

    @Override
    public int prepare(Xid xid) throws XAException {
      return own.prepare(xid);
    }

    @Override
    public void commit(Xid xid, boolean onePhase) throws XAException {
      own.commit(xid, onePhase);
    }

    @Override
    public void rollback(Xid xid) throws XAException {
      own.rollback(xid);
    }

    @Override
    public void forget(Xid xid) throws XAException {
      own.forget(xid);
    }

    @Override
    public Xid[] recover(int flags) throws XAException {
      return own.recover(flags);
    }

    @Override
    public boolean isSameRM(XAResource other) throws XAException {
      return own.isSameRM(other instanceof Named named ? named.own : other);
    }

    @Override
    public int getTransactionTimeout() throws XAException {
      return own.getTransactionTimeout();
    }

    @Override
    public boolean setTransactionTimeout(int seconds) throws XAException {
      return own.setTransactionTimeout(seconds);
    }
  }
}
