package covenant.jta.internal.settings;

import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** Follows the calls of one JDBC object, and tells which of them need a {@link Scan}. */
public final class SettingCalls {
  /** The parameters of a prepared statement that is not plain. Else null. */
  private final Map<Integer, Object> parameters;

  private final List<Sent> batch = new ArrayList<>(0);

  /** {@code prepared} is the text of a prepared statement, and null for any other object. */
  public SettingCalls(String prepared) {
    parameters = prepared == null || Scan.isPlain(prepared) ? null : new HashMap<>();
  }

  /** Whether a call of a connection depends on its schema, or makes a statement that may. */
  public static boolean needsSchema(String method) {
    return method.endsWith("Schema")
        || method.endsWith("Catalog")
        || method.startsWith("prepare")
        || method.equals("createStatement");
  }

  /** What a call sends now, apart from plain statements. */
  public List<Sent> sentBy(String method, Object[] arguments, String sql) {
    switch (method) {
      case "setSchema", "setCatalog" -> {
        return List.of(new Sent(method, Collections.singletonMap(1, arguments[0])));
      }
      case "execute", "executeQuery", "executeUpdate", "executeLargeUpdate" -> {
        return statement(sql, arguments);
      }
      case "executeBatch", "executeLargeBatch" -> {
        List<Sent> sent = List.copyOf(batch);
        batch.clear();
        return sent;
      }
      case "addBatch" -> batch.addAll(statement(sql, arguments));
      case "clearBatch" -> batch.clear();
      default -> {
        boolean isSetter = parameters != null && method.startsWith("set") && arguments.length > 1;
        if (isSetter && arguments[0] instanceof Integer index) {
          parameters.put(index, method.equals("setNull") ? null : arguments[1]);
        }
      }
    }
    return List.of();
  }

  private List<Sent> statement(String sql, Object[] arguments) {
    if (arguments == null) {
      return parameters == null ? List.of() : List.of(new Sent(sql, new HashMap<>(parameters)));
    }
    return sql == null || Scan.isPlain(sql) ? List.of() : List.of(new Sent(sql, Map.of()));
  }
}
