package covenant.jta.internal.support;

import static java.lang.System.Logger.Level.DEBUG;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.atomic.AtomicBoolean;

/** A borrowed connection. It goes back exactly once: either clean, or "cut", that is, aborted. */
public final class Lease {
  public final Connection connection;

  /** These run when the connection has gone back. */
  public final Queue<Runnable> afterwards = new ConcurrentLinkedQueue<>();

  private final Background background;

  /** Hands the connection back to the application, if it took it before the transaction. */
  private final Runnable toOwner;

  private final AtomicBoolean isOver = new AtomicBoolean();
  private volatile long cutAt;

  /** The connection goes back to its pool if {@code toOwner} is null. */
  public Lease(Connection connection, Background background, long ms, Runnable toOwner) {
    this.toOwner = toOwner;
    this.connection = connection;
    this.background = background;
    cutAfter(ms);
    background.leases.add(this);
  }

  /** The connection for the library's own statements. */
  public Connection direct() throws SQLException {
    return Firewalls.beneath(connection);
  }

  /** Bounds every wait on the connection, also for a server that has stopped answering. */
  public void cutAfter(long ms) {
    cutAfter(System.nanoTime(), ms);
  }

  public void cutAfter(long nanoTime, long ms) {
    cutAt = nanoTime + MILLISECONDS.toNanos(ms);
  }

  boolean isOverdue(long now) {
    return now - cutAt >= 0;
  }

  public boolean isOver() {
    return isOver.get();
  }

  /** Returns a connection that is outside any transaction. */
  public void giveBack() {
    if (isOver.compareAndSet(false, true)) {
      end(toOwner == null);
    }
  }

  /** Ends the session, from any thread. A waiting call gets an error, and the server rolls back. */
  public void cut() {
    if (!isOver.compareAndSet(false, true)) {
      return;
    }
    try {
      connection.abort(Runnable::run);
      // A pool drops a connection only when it has seen a call fail on it. Without arguments, this
      // one succeeds in MariaDB's driver.
      connection.createStatement(ResultSet.TYPE_FORWARD_ONLY, ResultSet.CONCUR_READ_ONLY).close();
    } catch (SQLException | RuntimeException e) {
      Background.LOG.log(DEBUG, "a connection was cut", e);
    }
    end(true);
  }

  private void end(boolean closes) {
    background.leases.remove(this);
    try {
      if (closes) {
        connection.close();
      }
    } catch (SQLException | RuntimeException e) {
      Background.LOG.log(DEBUG, "a pool did not take a connection back", e);
    }
    if (toOwner != null) {
      toOwner.run();
    }
    afterwards.forEach(Runnable::run);
  }
}
