package covenant.jta.internal.postgres;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLWarning;

/** Asks pgjdbc what the server last said about the session. JDBC has no call for that. */
final class Pgjdbc {
  /** All are null if the library cannot see that driver. */
  private static final Method STATE =
      find("org.postgresql.core.BaseConnection", "getTransactionState");

  private static final Method PARAMETER =
      find("org.postgresql.PGConnection", "getParameterStatus", String.class);

  private static final Method SAID =
      find("org.postgresql.util.PSQLWarning", "getServerErrorMessage");

  private static final Method ROUTINE =
      find("org.postgresql.util.ServerErrorMessage", "getRoutine");

  private Pgjdbc() {}

  /**
   * Whether a commit's warning says that its wait for a synchronous standby was cancelled. Its text
   * may be in any language, so every plain warning counts if the driver does not tell its source.
   */
  static boolean mayBeCancelledWait(SQLWarning warning) {
    try {
      return "SyncRepWaitForLSN".equals(ROUTINE.invoke(SAID.invoke(warning)));
    } catch (ReflectiveOperationException | RuntimeException otherDriver) {
      return String.valueOf(warning.getSQLState()).matches("01000|57P01");
    }
  }

  /** False if a failed statement has aborted the transaction, and if the driver does not tell. */
  static boolean canCommit(Connection connection) {
    return ask(connection, STATE) instanceof Enum<?> known && !known.name().equals("FAILED");
  }

  /** A setting that the server reports by itself, or null if the driver does not tell. */
  static String parameter(Connection connection, String name) {
    return (String) ask(connection, PARAMETER, name);
  }

  private static Object ask(Connection connection, Method method, Object... arguments) {
    try {
      return method == null
          ? null
          : method.invoke(connection.unwrap(method.getDeclaringClass()), arguments);
    } catch (SQLException | ReflectiveOperationException | RuntimeException otherDriver) {
      return null;
    }
  }

  private static Method find(String type, String name, Class<?>... parameters) {
    try {
      return Class.forName(type, false, Pgjdbc.class.getClassLoader()).getMethod(name, parameters);
    } catch (ReflectiveOperationException e) {
      return null;
    }
  }
}
