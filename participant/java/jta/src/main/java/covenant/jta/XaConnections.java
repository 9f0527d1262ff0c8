package covenant.jta;

import java.io.PrintWriter;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.util.Objects;
import java.util.logging.Logger;
import javax.sql.DataSource;
import javax.sql.XAConnection;
import javax.sql.XADataSource;
import javax.transaction.xa.XAResource;

/**
 * Lets an ordinary pool, such as HikariCP, keep the connections of an XADataSource. Give it to the
 * pool as its data source, and both to {@link Covenant#dataSource(String, DataSource,
 * XaConnections)}.
 */
public final class XaConnections implements DataSource {
  private final XADataSource source;

  /** The URL of the first connection. A driver may name another server after a failover. */
  private volatile String url;

  /** Nothing connects before the pool asks. */
  public XaConnections(XADataSource source) {
    this.source = Objects.requireNonNull(source, "source");
  }

  CovenantResource.Link link() throws SQLException {
    Physical open = new Physical(source.getXAConnection());
    if (url == null) {
      url = open.url();
    }
    return new CovenantResource.Link(open.resource, open::close);
  }

  String url() {
    return Objects.requireNonNullElse(url, "");
  }

  @Override
  public Connection getConnection() throws SQLException {
    return new Physical(source.getXAConnection()).proxy();
  }

  @Override
  public Connection getConnection(String user, String password) throws SQLException {
    return new Physical(source.getXAConnection(user, password)).proxy();
  }

  /** One connection of the pool. A pooled connection unwraps to it. */
  static final class Physical implements InvocationHandler {
    final XAResource resource;

    /** Runs before the connection is aborted. */
    volatile Runnable beforeAbort = () -> {};

    private final XAConnection connection;
    private final Connection logical;
    private volatile boolean isClosed;

    /** The connection has a prepared branch, so calls that might end it are refused or put off. */
    private volatile boolean isHeld;

    Physical(XAConnection connection) throws SQLException {
      this.connection = connection;
      try {
        logical = connection.getConnection();
        resource = connection.getXAResource();
      } catch (SQLException | RuntimeException e) {
        connection.close();
        throw e;
      }
    }

    private String url() {
      try {
        return logical.getMetaData().getURL();
      } catch (SQLException | RuntimeException e) {
        return null;
      }
    }

    private Connection proxy() {
      Class<?>[] types = {Connection.class};
      return (Connection) Proxy.newProxyInstance(Physical.class.getClassLoader(), types, this);
    }

    /** Keeps the connection open until {@link #release}. Returns false if it is closed already. */
    boolean hold() {
      isHeld = true;
      return !isClosed;
    }

    /** Carries out a close that had to wait. */
    void release() throws SQLException {
      boolean wasHeld = isHeld;
      isHeld = false;
      if (wasHeld && isClosed) {
        connection.close();
      }
    }

    void close() throws SQLException {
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
      if (arguments != null && arguments[0] == Physical.class) {
        return name.equals("unwrap") ? this : true;
      }
      return Guard.forward(logical, method, arguments);
    }

    /** In some drivers, abort does nothing or ends only the logical connection. */
    private void abortIf(boolean aborts, Method method, Object[] arguments) throws Throwable {
      try {
        if (aborts && !isHeld && !isClosed) {
          beforeAbort.run();
          Guard.forward(logical, method, arguments);
        }
      } finally {
        close();
      }
    }
  }

  @Override
  public <T> T unwrap(Class<T> type) throws SQLException {
    if (!isWrapperFor(type)) {
      throw new SQLException("this data source wraps no " + type.getName());
    }
    return type.cast(type.isInstance(this) ? this : source);
  }

  @Override
  public boolean isWrapperFor(Class<?> type) {
    return type.isInstance(this) || type.isInstance(source);
  }

  @Override
  public PrintWriter getLogWriter() throws SQLException {
    return source.getLogWriter();
  }

  @Override
  public void setLogWriter(PrintWriter writer) throws SQLException {
    source.setLogWriter(writer);
  }

  @Override
  public int getLoginTimeout() throws SQLException {
    return source.getLoginTimeout();
  }

  @Override
  public void setLoginTimeout(int seconds) throws SQLException {
    source.setLoginTimeout(seconds);
  }

  @Override
  public Logger getParentLogger() throws SQLFeatureNotSupportedException {
    return source.getParentLogger();
  }
}
