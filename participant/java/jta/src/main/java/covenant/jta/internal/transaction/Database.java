package covenant.jta.internal.transaction;

import covenant.jta.internal.protocol.Global;
import covenant.jta.internal.settings.Change;
import covenant.jta.internal.settings.Settings;
import covenant.jta.internal.support.Lease;
import covenant.jta.internal.text.SqlText;
import covenant.jta.internal.xa.Resource;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Map;
import javax.sql.DataSource;

/** What a transaction knows of one database of the application. */
public abstract class Database {
  /** A server that answers more slowly is worth a worker, however busy the processors are. */
  private static final long NEAR_NANOS = 250_000;

  public final String tag;

  /** Null unless the database takes part through XA. */
  public final Resource resource;

  /** The data source as the application has it. */
  public final DataSource face;

  /** How the sessions of a PostgreSQL pool read strings. It is null until one has been asked. */
  public volatile SqlText.Dialect dialect;

  /** Null before the first connection, and for a database whose settings are not compared. */
  public volatile Settings settings;

  private final String name;

  /** Whether an announcement has ever been answered as fast as only a near server can. */
  private volatile boolean isNear;

  public Database(String name, Resource resource, DataSource face) {
    this.name = name;
    this.tag = Global.tag(name);
    this.resource = resource;
    this.face = face;
  }

  public String name() {
    return name;
  }

  void noteAnnouncement(long nanos) {
    if (nanos < NEAR_NANOS && !isNear) {
      isNear = true;
    }
  }

  boolean isNear() {
    return isNear;
  }

  /** Takes a connection from the pool. */
  public abstract Connection connect() throws SQLException;

  /** Takes a connection that is cut after this time. */
  public abstract Lease borrow(long ms) throws SQLException;

  /** The connection goes back to the pool at the branch's end, unless there is {@code toOwner}. */
  public abstract Branch newBranch(Core core, Connection connection, Runnable toOwner)
      throws SQLException;

  /** What the application's code has set when the pool handed out this connection. */
  public abstract Map<String, Change> changesOn(Connection session) throws SQLException;

  /** Whether transactions are begun through JTA, and not by a framework's managers through JDBC. */
  public abstract boolean isJta();
}
