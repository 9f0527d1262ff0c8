package covenant.jta.internal.xa;

import covenant.jta.internal.support.Proxies;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.XAConnection;
import javax.transaction.xa.XAResource;

/** One connection of an XADataSource in an ordinary pool. A pooled connection unwraps to it. */
public final class PhysicalConnection implements InvocationHandler {
  public final XAResource resource;

  /** Runs before the connection is aborted. */
  public volatile Runnable beforeAbort = () -> {};

  private final XAConnection connection;
  private final Connection logical;
  private volatile boolean isClosed;

  /** The connection has a prepared branch, so calls that might end it are refused or put off. */
  private volatile boolean isHeld;

  public PhysicalConnection(XAConnection connection) throws SQLException {
    this.connection = connection;
    try {
      logical = connection.getConnection();
      resource = connection.getXAResource();
    } catch (SQLException | RuntimeException e) {
      connection.close();
      throw e;
    }
  }

  public String url() {
    try {
      return logical.getMetaData().getURL();
    } catch (SQLException | RuntimeException e) {
      return null;
    }
  }

  public Connection proxy() {
    Class<?>[] types = {Connection.class};
    return (Connection)
        Proxy.newProxyInstance(PhysicalConnection.class.getClassLoader(), types, this);
  }

  /** Keeps the connection open until {@link #release}. Returns false if it is closed already. */
  public boolean hold() {
    isHeld = true;
    return !isClosed;
  }

  /** Carries out a close that had to wait. */
  public void release() throws SQLException {
    boolean wasHeld = isHeld;
    isHeld = false;
    if (wasHeld && isClosed) {
      connection.close();
    }
  }

  public void close() throws SQLException {
    boolean wasClosed = isClosed;
    isClosed = true;
    if (!wasClosed && !isHeld) {
      connection.close();
    }
  }

  @Override
  public Object invoke(Object proxy, Method method, Object[] arguments) throws Throwable {
    String name = method.getName();
    if (method.getDeclaringClass() == Object.class) {
      return name.equals("equals") ? proxy == arguments[0] : method.invoke(this);
    }
    if (name.equals("close") || name.equals("abort")) {
      abortIf(name.equals("abort"), method, arguments);
      return null;
    }
    if (isClosed || isHeld) {
      if (name.equals("isClosed") || name.equals("isValid")) {
        return name.equals("isClosed");
      }
      throw new SQLException("the connection is closed, or keeps a prepared branch", "08003");
    }
    if (arguments != null && arguments[0] == PhysicalConnection.class) {
      return name.equals("unwrap") ? this : true;
    }
    return Proxies.forward(logical, method, arguments);
  }

  /** In some drivers, abort does nothing or ends only the logical connection. */
  private void abortIf(boolean aborts, Method method, Object[] arguments) throws Throwable {
    try {
      if (aborts && !isHeld && !isClosed) {
        beforeAbort.run();
        Proxies.forward(logical, method, arguments);
      }
    } finally {
      close();
    }
  }
}
