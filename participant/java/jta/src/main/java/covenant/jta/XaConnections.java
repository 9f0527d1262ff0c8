package covenant.jta;

import covenant.jta.internal.xa.PhysicalConnection;
import java.io.PrintWriter;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.util.Objects;
import java.util.logging.Logger;
import javax.sql.DataSource;
import javax.sql.XADataSource;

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
    PhysicalConnection open = new PhysicalConnection(source.getXAConnection());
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
    return new PhysicalConnection(source.getXAConnection()).proxy();
  }

  @Override
  public Connection getConnection(String user, String password) throws SQLException {
    return new PhysicalConnection(source.getXAConnection(user, password)).proxy();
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
