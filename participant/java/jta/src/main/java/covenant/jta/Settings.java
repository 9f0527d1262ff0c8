package covenant.jta;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Comparator;
import java.util.HexFormat;
import java.util.Map;

/**
 * Reads and writes the settings of a session. The names are those that {@link SettingTexts} allows,
 * and the value null stands for the default.
 */
record Settings(Connection connection, boolean isMysql) {
  private static final String MYSQL_ROLE =
      "/*M! CONCAT('`', REPLACE( */ CURRENT_ROLE() /*M! , '`', '``'), '`') */";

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

  /** Only PostgreSQL has settings that end with the transaction. */
  void write(Map<String, String> values, boolean isLocal) throws SQLException {
    // The role decides which schemas MySQL lets it use, and may lack a right in PostgreSQL.
    Comparator<String> order = Comparator.comparing(name -> name.equals("role") != isMysql);
    for (String name : values.keySet().stream().sorted().sorted(order).toList()) {
      String value = values.get(name);
      if (isMysql) {
        writeMysql(name, value);
      } else {
        String text =
            value == null
                ? "null"
                : "convert_from(decode('"
                    + HexFormat.of().formatHex(value.getBytes(UTF_8))
                    + "', 'hex'), 'UTF8')";
        first("SELECT set_config('%s', %s, %s)".formatted(name, text, isLocal));
      }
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
