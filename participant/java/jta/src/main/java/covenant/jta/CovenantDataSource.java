package covenant.jta;

import java.io.PrintWriter;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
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
  /** A server that answers more slowly is worth a worker, however busy the processors are. */
  private static final long NEAR_NANOS = 250_000;

  final String tag;
  final CovenantTransactionManager transactions;

  /** Null unless the database takes part through XA. */
  final CovenantResource resource;

  /** How the sessions of a PostgreSQL pool read strings. It is null until one has been asked. */
  volatile SqlText.Dialect dialect;

  /** Where the agent's tables of MySQL were found. */
  volatile MysqlHome home = MysqlHome.SELECTED;

  /** Null before the first connection, and for a database whose settings are not compared. */
  volatile Settings settings;

  final PoolHooks hooks = new PoolHooks(this);

  private final String name;
  private final DataSource pool;
  private final Setup setup;
  private volatile String product;

  /** Whether an announcement has ever been answered as fast as only a near server can. */
  private volatile boolean isNear;

  CovenantDataSource(
      String name,
      DataSource pool,
      CovenantResource resource,
      CovenantTransactionManager transactions,
      Setup setup) {
    this.resource = resource;
    this.name = name;
    this.tag = Global.tag(name);
    this.pool = pool;
    this.transactions = transactions;
    this.setup = setup;
  }

  /** The name of the database's agent. */
  public String name() {
    return name;
  }

  /** The pool that this wraps. */
  public DataSource pool() {
    return pool;
  }

  @Override
  public Connection getConnection() throws SQLException {
    ConnectionHook hook = transactions.connectionHook;
    if (hook != null) {
      return LocalConnection.open(this, hook);
    }
    CovenantTransaction transaction = transactions.getTransaction();
    return Guard.connection(
        transaction == null ? own(new Seat()) : within(transaction, new Seat(), null));
  }

  /**
   * What a connection answers, even when closed, if it is asked for its source or seat. Or null.
   */
  Object answer(String method, Object[] arguments, Seat seat) {
    if (!method.equals("unwrap") && !method.equals("isWrapperFor")) {
      return null;
    }
    Object found =
        arguments[0] == CovenantDataSource.class ? this : arguments[0] == Seat.class ? seat : null;
    return found == null || method.equals("unwrap") ? found : Boolean.TRUE;
  }

  void noteAnnouncement(long nanos) {
    if (nanos < NEAR_NANOS && !isNear) {
      isNear = true;
    }
  }

  boolean isNear() {
    return isNear;
  }

  Handle own(Seat seat) throws SQLException {
    return new Handle(this, connect(), false, seat);
  }

  /** {@code own} is the connection that the seat has from before the transaction, or null. */
  Handle within(CovenantTransaction transaction, Seat seat, Connection own) throws SQLException {
    try {
      boolean isFirst = !transaction.core.has(this);
      Branch branch = transaction.core.branch(this);
      Handle handle = new Handle(branch, transaction, seat);
      if (seat.seatedIn != branch.sharing) {
        seat.seatedIn = branch.sharing;
        seat.origin = null;
        seat.setUpAt = branch.sharing.methods;
        if (isFirst && own == null) {
          branch.sharing.first = seat;
        } else {
          hooks.checkOut(handle, own);
        }
      }
      return handle;
    } catch (AbortedException e) {
      throw e.forJdbc();
    }
  }

  @Override
  public Connection getConnection(String user, String password) throws SQLException {
    if (transactions.getTransaction() != null) {
      throw new SQLFeatureNotSupportedException(
          "a transaction uses " + name + " with the pool's own login; call getConnection()");
    }
    try {
      return Guard.connection(
          new Handle(this, pool.getConnection(user, password), true, new Seat()));
    } catch (SQLException | RuntimeException e) {
      Passwords.hide(name, pool, e);
      throw e;
    }
  }

  Connection connect() throws SQLException {
    try {
      return hooks.connect();
    } catch (SQLException | RuntimeException e) {
      Passwords.hide(name, pool, e);
      throw e;
    }
  }

  Lease borrow(long ms) throws SQLException {
    return new Lease(connect(), setup.background, ms, null);
  }

  /** The connection goes back to the pool at the branch's end, unless there is {@code toOwner}. */
  Branch newBranch(Core core, Connection connection, Runnable toOwner) throws SQLException {
    Lease lease = new Lease(connection, setup.background, core.state.leftMs(), toOwner);
    try {
      if (resource != null) {
        return new XaBranch(core, this, lease, connection.unwrap(XaConnections.Physical.class));
      }
      learnProduct(connection);
    } catch (SQLException | RuntimeException e) {
      lease.giveBack();
      throw e;
    }
    return switch (product) {
      case "PostgreSQL" -> new PostgresBranch(core, this, lease);
      case "MySQL", "MariaDB" -> new MysqlBranch(core, this, lease, product.equals("MariaDB"));
      default -> new PlainBranch(core, this, lease, product);
    };
  }

  /** Whether the pool may have to be asked how it sets a connection up. */
  boolean isAsked() {
    return resource == null && !setup.sameSettings.contains(name);
  }

  /** Sets {@link #settings} too. */
  void learnProduct(Connection connection) throws SQLException {
    if (product == null && resource == null) {
      String found = productOf(connection.getMetaData());
      boolean isMysql = found.equals("MySQL") || found.equals("MariaDB");
      synchronized (hooks) {
        if (product == null) {
          settings = isMysql || found.equals("PostgreSQL") ? new Settings(isMysql) : null;
          product = found;
        }
      }
    }
  }

  private static String productOf(DatabaseMetaData about) throws SQLException {
    String product = about.getDatabaseProductName();
    boolean isMariadb =
        product.equals("MySQL") && about.getDatabaseProductVersion().contains("MariaDB");
    return isMariadb ? "MariaDB" : product;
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
