package covenant.jta.internal.support;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Objects;

/**
 * Druid's filter "wall" checks the application's SQL for injections, and rejects XA and any text
 * with several statements. The library's own statements go to the driver beneath it.
 */
public final class Firewalls {
  /** Null if the application does not have Druid. */
  private static final Class<?> DRUID = find("com.alibaba.druid.pool.DruidPooledConnection");

  private Firewalls() {}

  public static Connection beneath(Connection connection) throws SQLException {
    return DRUID != null && connection.isWrapperFor(DRUID)
        ? Objects.requireNonNullElse(
            ((Connection) connection.unwrap(DRUID)).unwrap(Connection.class), connection)
        : connection;
  }

  private static Class<?> find(String name) {
    try {
      return Class.forName(name, false, Firewalls.class.getClassLoader());
    } catch (ClassNotFoundException e) {
      return null;
    }
  }
}
