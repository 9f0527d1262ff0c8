package covenant.jta.internal.xa;

import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;

/**
 * An XAResource with its resource manager. The library calls {@code own} directly. The methods here
 * are for pools that wrap it.
 */
public record Named(Resource resource, XAResource own, boolean isWatched) implements XAResource {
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
