package covenant.jta;

import covenant.jta.SettingTexts.Step;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** Follows the calls of one JDBC object, and tells what each does to the settings. */
final class SettingCalls {
  private final Handle handle;

  /** The parameters of a statement with set_config, which may name the setting. Else null. */
  private final Map<Integer, Object> parameters;

  private final List<Step> batch = new ArrayList<>(0);

  SettingCalls(Handle handle, Object target, String text) {
    this.handle = handle;
    boolean keeps =
        target instanceof PreparedStatement && text != null && SettingTexts.callsFunction(text);
    this.parameters = keeps ? new HashMap<>() : null;
  }

  /** Whether a call of a connection depends on its schema, or makes a statement that may. */
  static boolean needsSchema(String method) {
    return method.endsWith("Schema")
        || method.endsWith("Catalog")
        || method.startsWith("prepare")
        || method.equals("createStatement");
  }

  List<Step> stepsOf(String method, Object[] arguments, String sql) throws SQLException {
    switch (method) {
      case "setSchema", "setCatalog" -> {
        Settings settings = handle.settings();
        return settings == null ? List.of() : SettingTexts.ofSetter(method, settings.isMysql());
      }
      case "execute", "executeQuery", "executeUpdate", "executeLargeUpdate" -> {
        return stepsIn(sql);
      }
      case "executeBatch", "executeLargeBatch" -> {
        List<Step> steps = List.copyOf(batch);
        batch.clear();
        return steps;
      }
      case "addBatch" -> batch.addAll(stepsIn(sql));
      case "clearBatch" -> batch.clear();
      case "setString", "setBoolean", "setObject" -> {
        if (parameters != null && arguments[0] instanceof Integer index) {
          parameters.put(index, arguments[1]);
        }
      }
      default -> {}
    }
    return List.of();
  }

  private List<Step> stepsIn(String sql) throws SQLException {
    Settings settings = sql != null && SettingTexts.mayHaveSteps(sql) ? handle.settings() : null;
    return settings == null
        ? List.of()
        : SettingTexts.of(sql, parameters == null ? Map.of() : parameters, settings.isMysql());
  }
}
