package covenant.jta;

import covenant.jta.internal.jdbc.Source;
import covenant.jta.internal.jdbc.Threads;
import covenant.jta.internal.transaction.Setup;
import covenant.jta.internal.xa.Resource;
import java.io.PrintWriter;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.util.logging.Logger;
import javax.sql.DataSource;

/**
 * A pool whose connections take part in the thread's transaction. Within one transaction they are
 * all the same session. One that is taken outside a transaction works as the pool's own does, and
 * joins each transaction in which it is used later.
 */
public final class CovenantDataSource implements DataSource {
  final Source source;
  private final DataSource pool;

  CovenantDataSource(
      String name, DataSource pool, Resource resource, Threads threads, Setup setup) {
    this.source = new Source(name, pool, resource, threads, setup, this);
    this.pool = pool;
  }

  /** The name of the database's agent. */
  public String name() {
    return source.name();
  }

  /** The pool that this wraps. */
  public DataSource pool() {
    return pool;
  }

  @Override
  public Connection getConnection() throws SQLException {
    return source.connection();
  }

  @Override
  public Connection getConnection(String user, String password) throws SQLException {
    return source.connection(user, password);
  }

  @Override
  public <T> T unwrap(Class<T> type) throws SQLException {
    if (type.isInstance(this)) {
      return type.cast(this);
    }
    return type.isInstance(pool) ? type.cast(pool) : pool.unwrap(type);
  }

  @Override
  public boolean isWrapperFor(Class<?> type) throws SQLException {
    return type.isInstance(this) || type.isInstance(pool) || pool.isWrapperFor(type);
  }

  @Override
  public PrintWriter getLogWriter() throws SQLException {
    return pool.getLogWriter();
  }

  @Override
  public void setLogWriter(PrintWriter writer) throws SQLException {
    pool.setLogWriter(writer);
  }

  @Override
  public int getLoginTimeout() throws SQLException {
    return pool.getLoginTimeout();
  }

  @Override
  public void setLoginTimeout(int seconds) throws SQLException {
    pool.setLoginTimeout(seconds);
  }

  @Override
  public Logger getParentLogger() throws SQLFeatureNotSupportedException {
    return pool.getParentLogger();
  }
}
