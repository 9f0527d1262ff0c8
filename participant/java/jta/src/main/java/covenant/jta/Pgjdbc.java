package covenant.jta;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.SQLException;

/** Asks pgjdbc what the server last said about the transaction. JDBC has no call for that. */
final class Pgjdbc {
  /** Null if the library cannot see that driver. */
  private static final Method STATE = find();

  private Pgjdbc() {}

  /** False if a failed statement has aborted the transaction, and if the driver does not tell. */
  static boolean canCommit(Connection connection) {
    try {
      Object state =
          STATE == null ? null : STATE.invoke(connection.unwrap(STATE.getDeclaringClass()));
      return state instanceof Enum<?> known && !known.name().equals("FAILED");
    } catch (SQLException | ReflectiveOperationException | RuntimeException otherDriver) {
      return false;
    }
  }

  private static Method find() {
    try {
      return Class.forName(
              "org.postgresql.core.BaseConnection", false, Pgjdbc.class.getClassLoader())
          .getMethod("getTransactionState");
    } catch (ReflectiveOperationException e) {
      return null;
    }
  }
}
