package covenant.jta;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;

/**
 * Reads and writes the settings of a session. The names are those that {@link SettingTexts} allows,
 * and the value null stands for the default.
 */
record Settings(Connection connection, boolean isMysql) {
  private static final String MYSQL_ROLE =
      "/*M! CONCAT('`', REPLACE( */ CURRENT_ROLE() /*M! , '`', '``'), '`') */";

  private static final String SET = "set_config('%s', %s, %s)";
  private static final String WITH_ROLE =
      " FROM (SELECT current_setting('role') AS role OFFSET 0) before";

  /**
   * Leaves the current role if that loses no right. A login inherits the rights of its roles, but
   * not that of a superuser.
   */
  private static final String STRONGER_ROLE =
      "CASE WHEN current_setting('is_superuser') = 'off'"
          + " AND pg_has_role(session_user, current_user, 'USAGE')"
          + " THEN set_config('role', %s, true) END";

  static AbortedException refusal(String database, SQLException cause) {
    String why =
        "a statement in %s was not sent, because it cannot get the settings of its own connection"
            + " (%s); use one tenant in each transaction";
    return new TransactionAbortedException(
        "OTHER_SETTINGS", why.formatted(database, cause.getMessage()), cause);
  }

  String read(String name) throws SQLException {
    if (!isMysql) {
      return first("SELECT current_setting('" + name + "', true)");
    }
    return switch (name) {
      case "catalog" -> connection.getCatalog();
      case "database" -> first("SELECT DATABASE()");
      case "role" -> first("SELECT " + MYSQL_ROLE);
      default -> name.startsWith("@") ? literalOf(name) : first("SELECT @@session." + name);
    };
  }

  /** Reads in PostgreSQL without a snapshot, so that an isolation level can still be chosen. */
  String show(String name, boolean exists) throws SQLException {
    String show = "SHOW \"" + name + "\"";
    if (exists || name.equals("search_path") || name.equals("role")) {
      return first(show);
    }
    Branch.run(connection, "SAVEPOINT covenant_show");
    try {
      return first(show + "; RELEASE covenant_show");
    } catch (SQLException noSuchSetting) {
      Branch.run(connection, "ROLLBACK TO covenant_show; RELEASE covenant_show");
      return null;
    }
  }

  /** Writes the values. Only in PostgreSQL does {@code isLocal} limit them to the transaction. */
  void write(Map<String, String> values, boolean isLocal) throws SQLException {
    List<String> others =
        values.keySet().stream().filter(one -> !one.equals("role")).sorted().toList();
    boolean hasRole = values.containsKey("role");
    if (isMysql) {
      // The role comes first, because it decides which schemas the session may use.
      if (hasRole) {
        writeMysql("role", values.get("role"));
      }
      for (String name : others) {
        writeMysql(name, values.get(name));
      }
    } else if (!values.isEmpty()) {
      String role = hasRole ? postgresText(values.get("role")) : "role";
      // Another login resets the role.
      boolean keepsLogin = !values.containsKey("session_authorization");
      List<String> calls = new ArrayList<>();
      if (keepsLogin && !others.isEmpty()) {
        calls.addAll(List.of(STRONGER_ROLE.formatted(role), STRONGER_ROLE.formatted("'none'")));
      }
      others.forEach(
          name -> calls.add(SET.formatted(name, postgresText(values.get(name)), isLocal)));
      if (keepsLogin || hasRole) {
        calls.add(SET.formatted("role", role, isLocal || !hasRole));
      }
      first("SELECT " + String.join(", ", calls) + WITH_ROLE);
    }
  }

  private static String postgresText(String value) {
    String digits = value == null ? null : HexFormat.of().formatHex(value.getBytes(UTF_8));
    return digits == null ? "null" : "convert_from(decode('" + digits + "', 'hex'), 'UTF8')";
  }

  /** The rows of a query with two columns. */
  Map<String, String> pairs(String sql) throws SQLException {
    try (Statement statement = Firewalls.beneath(connection).createStatement();
        ResultSet row = statement.executeQuery(sql)) {
      Map<String, String> pairs = new HashMap<>();
      while (row.next()) {
        pairs.put(row.getString(1), row.getString(2));
      }
      return pairs;
    }
  }

  /** Ends the transaction that a reading or a writing has begun on an idle session. */
  void commit() throws SQLException {
    if (!isMysql && !connection.getAutoCommit()) {
      connection.commit();
    }
  }

  private void writeMysql(String name, String value) throws SQLException {
    if (name.equals("role")) {
      Branch.run(connection, "SET ROLE " + (value == null ? "none" : value));
    } else if (name.startsWith("@")) {
      Branch.run(connection, "SET " + name + " = " + value);
    } else if (name.equals("catalog")) {
      if (value != null && !value.isEmpty() && !value.equals(connection.getCatalog())) {
        connection.setCatalog(value);
      }
    } else if (!name.equals("database")) {
      Branch.run(connection, "SET SESSION " + name + " = '" + value + "'");
    } else if (value != null) {
      Branch.run(connection, "USE `" + value.replace("`", "``") + "`");
    }
  }

  private String literalOf(String variable) throws SQLException {
    try (Statement statement = Firewalls.beneath(connection).createStatement();
        ResultSet row =
            statement.executeQuery("SELECT %1$s, HEX(%1$s), COLLATION(%1$s)".formatted(variable))) {
      row.next();
      Object value = row.getObject(1);
      if (value == null || value instanceof Number) {
        return row.getString(1);
      }
      String collation = row.getString(3);
      return "_%s X'%s' COLLATE `%s`"
          .formatted(collation.split("_")[0], row.getString(2), collation);
    }
  }

  private String first(String sql) throws SQLException {
    try (Statement statement = Firewalls.beneath(connection).createStatement()) {
      statement.execute(sql);
      ResultSet row = statement.getResultSet();
      return row.next() ? row.getString(1) : null;
    }
  }
}
