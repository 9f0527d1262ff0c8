package covenant.jta;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.SQLException;

/** Asks pgjdbc what the server last said about the session. JDBC has no call for that. */
final class Pgjdbc {
  /** Both are null if the library cannot see that driver. */
  private static final Method STATE =
      find("org.postgresql.core.BaseConnection", "getTransactionState");

  private static final Method PARAMETER =
      find("org.postgresql.PGConnection", "getParameterStatus", String.class);

  private Pgjdbc() {}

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
