package covenant.jta.internal.jdbc;

import covenant.jta.AbortedException;
import covenant.jta.internal.hooks.ConnectionHook;
import covenant.jta.internal.mysql.MysqlBranch;
import covenant.jta.internal.mysql.MysqlHome;
import covenant.jta.internal.plain.PlainBranch;
import covenant.jta.internal.plain.XaBranch;
import covenant.jta.internal.postgres.Attestations;
import covenant.jta.internal.postgres.PostgresBranch;
import covenant.jta.internal.settings.Change;
import covenant.jta.internal.settings.Seat;
import covenant.jta.internal.settings.Settings;
import covenant.jta.internal.support.Lease;
import covenant.jta.internal.support.Passwords;
import covenant.jta.internal.transaction.Branch;
import covenant.jta.internal.transaction.Core;
import covenant.jta.internal.transaction.Database;
import covenant.jta.internal.transaction.Level;
import covenant.jta.internal.transaction.Setup;
import covenant.jta.internal.xa.PhysicalConnection;
import covenant.jta.internal.xa.Resource;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.util.Map;
import java.util.concurrent.atomic.AtomicReference;
import javax.sql.DataSource;

/**
 * An application's pool. It hands out guarded connections, and makes the branches of its server.
 */
public final class Source extends Database {
  final Threads threads;
  final PoolHooks hooks = new PoolHooks(this);

  private final DataSource pool;
  private final Setup setup;
  private final Attestations attestations = new Attestations();
  private final AtomicReference<MysqlHome> home = new AtomicReference<>(MysqlHome.SELECTED);
  private volatile String product;

  public Source(
      String name,
      DataSource pool,
      Resource resource,
      Threads threads,
      Setup setup,
      DataSource face) {
    super(name, resource, face);
    this.pool = pool;
    this.threads = threads;
    this.setup = setup;
  }

  DataSource pool() {
    return pool;
  }

  public Connection connection() throws SQLException {
    ConnectionHook hook = threads.connectionHook();
    if (hook != null) {
      return LocalConnection.open(this, hook);
    }
    Level transaction = threads.current();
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
        arguments[0] == face.getClass() ? face : arguments[0] == Seat.class ? seat : null;
    return found == null || method.equals("unwrap") ? found : Boolean.TRUE;
  }

  Handle own(Seat seat) throws SQLException {
    return new Handle(this, connect(), false, seat);
  }

  /** {@code own} is the connection that the seat has from before the transaction, or null. */
  Handle within(Level transaction, Seat seat, Connection own) throws SQLException {
    try {
      boolean isFirst = !transaction.core.has(this);
      Branch branch = transaction.core.branch(this);
      Handle handle = new Handle(this, branch, transaction, seat);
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

  public Connection connection(String user, String password) throws SQLException {
    if (threads.current() != null) {
      throw new SQLFeatureNotSupportedException(
          "a transaction uses " + name() + " with the pool's own login; call getConnection()");
    }
    try {
      return Guard.connection(
          new Handle(this, pool.getConnection(user, password), true, new Seat()));
    } catch (SQLException | RuntimeException e) {
      Passwords.hide(name(), pool, e);
      throw e;
    }
  }

  @Override
  public Connection connect() throws SQLException {
    try {
      return hooks.connect();
    } catch (SQLException | RuntimeException e) {
      Passwords.hide(name(), pool, e);
      throw e;
    }
  }

  @Override
  public Lease borrow(long ms) throws SQLException {
    return new Lease(connect(), setup.background, ms, null);
  }

  @Override
  public Branch newBranch(Core core, Connection connection, Runnable toOwner) throws SQLException {
    Lease lease = new Lease(connection, setup.background, core.state.leftMs(), toOwner);
    try {
      if (resource != null) {
        return new XaBranch(core, this, lease, connection.unwrap(PhysicalConnection.class));
      }
      learnProduct(connection);
    } catch (SQLException | RuntimeException e) {
      lease.giveBack();
      throw e;
    }
    return switch (product) {
      case "PostgreSQL" -> new PostgresBranch(core, this, lease, attestations);
      case "MySQL", "MariaDB" ->
          new MysqlBranch(core, this, lease, product.equals("MariaDB"), home);
      default -> new PlainBranch(core, this, lease, product);
    };
  }

  /** Whether the pool may have to be asked how it sets a connection up. */
  boolean isAsked() {
    return resource == null && !setup.sameSettings.contains(name());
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
  public Map<String, Change> changesOn(Connection session) throws SQLException {
    return hooks.changesOn(session);
  }

  @Override
  public boolean isJta() {
    return threads.connectionHook() == null;
  }
}
