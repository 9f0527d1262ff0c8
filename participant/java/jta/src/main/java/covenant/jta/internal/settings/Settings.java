package covenant.jta.internal.settings;

import covenant.jta.AbortedException;
import covenant.jta.TransactionAbortedException;
import covenant.jta.internal.support.Firewalls;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.TreeSet;
import java.util.regex.Pattern;

/**
 * Knows the variables that an application uses in one database, and reads the settings by which it
 * may choose its tenant. In a reading, null or no entry stands for the default.
 */
public final class Settings {
  private static final Duration CATALOG_AGE = Duration.ofMinutes(1);
  private static final int MAX_VARIABLES = 256;
  private static final String SETS =
      "set_config|(^|[^a-z_])SET +(LOCAL|SESSION|ROLE|SCHEMA|search_path|[a-z_]+[.])";
  private static final Pattern SETS_IN_TEXT = Pattern.compile("(?i)" + SETS);
  private static final Pattern MYSQL_SETS = Pattern.compile("(?i)\\b(?:SET|INTO)\\s+@|:=");

  /** Gives a clause that puts an empty table in the place of each catalog that is hidden. */
  private static final String WITHOUT_HIDDEN =
      """
      SELECT 'with', coalesce('WITH ' || string_agg(t || ' AS (SELECT (NULL::' || t || ').*)', ', '), '')
      FROM unnest('{pg_proc,pg_policy,pg_attrdef,pg_rewrite}'::text[]) t
      WHERE NOT has_table_privilege(t, 'SELECT')\
      """;

  /**
   * pg_get_expr would wait for the lock of each table, so the constants are read from the stored
   * trees. 2077 and 3294 are the ids of current_setting, and an application's begin at 16384.
   */
  private static final String POSTGRES_CATALOG =
      """
       SELECT DISTINCT lower(found[1]), '' FROM (SELECT prosrc FROM pg_proc WHERE oid >= 16384
      UNION SELECT 'current_setting(''' || (SELECT string_agg(chr(code::int), '' ORDER BY at)
      FROM unnest(string_to_array(bytes, ' ')) WITH ORDINALITY u (code, at)
      WHERE at > 4 AND code::int BETWEEN 32 AND 126) || '''' FROM (SELECT DISTINCT
      (regexp_matches(tree, ':funcid (?:2077|3294) [^[]*[[] ([-0-9 ]+) []]', 'g'))[1]
      FROM (SELECT concat(polqual, polwithcheck) FROM pg_policy
      UNION ALL SELECT adbin::text FROM pg_attrdef
      UNION ALL SELECT ev_action::text FROM pg_rewrite WHERE oid >= 16384
      UNION ALL SELECT to_jsonb(p) ->> 'prosqlbody' FROM pg_proc p WHERE oid >= 16384 AND prosrc = ''
      ) t (tree)) b (bytes)) s (text), regexp_matches(text,
      '(?:current_setting|set_config) *[(][[:space:]]*''([a-z_][a-z0-9_]*(?:[.][a-z_][a-z0-9_]*)+)''', 'gi') found\
      """;

  /** The functions that change settings, or call one that does. */
  private static final String POSTGRES_SETTERS =
      """
      WITH RECURSIVE setter (name, is_lasting) AS (
      SELECT lower(proname), prosrc !~* 'SET +LOCAL|, *(true|''t'') *[)]' FROM pg_proc
      WHERE oid >= 16384 AND prosrc ~* '%s' AND pronamespace::regnamespace::text <> 'covenant_agent'
      UNION SELECT lower(proname), is_lasting FROM pg_proc, setter
      WHERE oid >= 16384 AND strpos(lower(prosrc), name || '(') > 0)
      SELECT name, bool_and(is_lasting)::text FROM setter GROUP BY 1\
      """
          .formatted(SETS);

  private static final String POSTGRES_SETTINGS =
      """
      SELECT lower(name), setting FROM pg_settings WHERE source = 'session'
      AND name !~ '^(transaction_.*|extra_float_digits|%s)$|[.]'
      UNION ALL SELECT 'role', nullif(current_user, session_user)::text UNION ALL SELECT 'login', session_user::text
      UNION ALL SELECT name, nullif(current_setting(name, true), '') FROM unnest('{%%s}'::text[]) name\
      """
          .formatted(Scan.NOT_COMPARED);

  private static final String MYSQL_CATALOG =
      """
      SELECT routine_name, routine_definition FROM information_schema.routines
      WHERE routine_schema = DATABASE() UNION ALL SELECT CONCAT(' ', trigger_name), action_statement
      FROM information_schema.triggers WHERE event_object_schema = DATABASE()\
      """;

  private static final Map<String, String> MYSQL_SETTINGS =
      Map.of(
          "database", "DATABASE()",
          "login", "CURRENT_USER()",
          "role", "NULLIF(CURRENT_ROLE(), 'NONE')",
          "time_zone", "NULLIF(@@session.time_zone, @@global.time_zone)",
          "sql_mode", "NULLIF(@@session.sql_mode, @@global.sql_mode)");

  public final boolean isMysql;

  /** It is replaced when it grows. */
  public volatile Set<String> variables = Set.of();

  /** The functions that change settings, and whether lastingly. "" stands for hidden ones. */
  private volatile Map<String, String> setters;

  private volatile long catalogAt;

  public Settings(boolean isMysql) {
    this.isMysql = isMysql;
  }

  /** Reads a statement, and notes the variables that it names, which PostgreSQL does not list. */
  public Scan scan(Sent sent) {
    Scan scan = Scan.of(sent, isMysql);
    add(scan.variables);
    return scan;
  }

  private void add(Collection<String> names) {
    if (!variables.containsAll(names)) {
      synchronized (this) {
        Set<String> all = new TreeSet<>(variables);
        names.stream().filter(name -> !name.matches("@?covenant[._].*")).forEach(all::add);
        variables =
            all.size() > variables.size() && variables.size() < MAX_VARIABLES ? all : variables;
      }
    }
  }

  /** Whether a function, or the text of a DO, may change a setting, as far as that is known. */
  public boolean isSetter(String function) {
    Map<String, String> known = setters == null ? Map.of() : setters;
    return known.containsKey("")
        || List.of(function.split("\\W+")).stream().anyMatch(known::containsKey)
        || SETS_IN_TEXT.matcher(function).find();
  }

  /** Whether what a function sets is known to outlast the transaction. */
  boolean isLasting(String function) {
    return setters != null && "true".equals(setters.get(function));
  }

  /** Learns the variables and the functions that set some, unless they are known. */
  public void readCatalog(Connection connection) throws SQLException {
    if (setters != null && System.nanoTime() - catalogAt < CATALOG_AGE.toNanos()) {
      return;
    }
    Map<String, String> found = new HashMap<>();
    if (isMysql) {
      pairs(connection, MYSQL_CATALOG)
          .forEach((name, text) -> {
            String body = String.valueOf(text).toLowerCase(Locale.ROOT);
            add(Scan.all(Scan.USER_VARIABLE, body));
            if (MYSQL_SETS.matcher(body).find()) {
              found.put(name.toLowerCase(Locale.ROOT), "true");
            }
          });
    } else {
      String hidden = pairs(connection, WITHOUT_HIDDEN).get("with");
      add(pairs(connection, hidden + POSTGRES_CATALOG).keySet());
      found.putAll(
          hidden.contains("pg_proc") ? Map.of("", "") : pairs(connection, POSTGRES_SETTERS));
    }
    catalogAt = System.nanoTime();
    setters = found;
  }

  /** The settings of a connection. In PostgreSQL this takes the snapshot of an open transaction. */
  public Map<String, String> read(Connection connection) throws SQLException {
    readCatalog(connection);
    if (!isMysql) {
      return pairs(connection, POSTGRES_SETTINGS.formatted(String.join(",", variables)));
    }
    Map<String, String> expressions = new HashMap<>(MYSQL_SETTINGS);
    variables.forEach(name -> expressions.put(name, name));
    List<String> rows = new ArrayList<>();
    expressions.forEach(
        (name, value) -> rows.add("SELECT '%s', CAST(%s AS BINARY)".formatted(name, value)));
    return pairs(connection, String.join(" UNION ALL ", rows));
  }

  /** Reads a connection that is in no branch, and ends the transaction if that has begun one. */
  public Map<String, String> readIdle(Connection connection) throws SQLException {
    Map<String, String> found = read(connection);
    if (!connection.getAutoCommit()) {
      connection.commit();
    }
    return found;
  }

  /** The rows of a query with two columns. */
  public static Map<String, String> pairs(Connection connection, String sql) throws SQLException {
    try (Statement statement = Firewalls.beneath(connection).createStatement();
        ResultSet row = statement.executeQuery(sql)) {
      Map<String, String> pairs = new HashMap<>();
      while (row.next()) {
        pairs.put(row.getString(1), row.getString(2));
      }
      return pairs;
    }
  }

  public static Set<String> difference(Map<String, String> one, Map<String, String> other) {
    Set<String> names = new TreeSet<>(one.keySet());
    names.addAll(other.keySet());
    names.removeIf(name -> Objects.equals(one.get(name), other.get(name)));
    return names;
  }

  public static String is(String name, Map<String, String> now) {
    return name + " is " + shown(now.get(name));
  }

  public static String shown(String value) {
    return value == null ? "the default" : "'%.100s'".formatted(value);
  }

  public static AbortedException refusal(
      String database, String why, String cure, SQLException cause) {
    String message =
        "a transaction has one session in %s, where %s; %s".formatted(database, why, cure);
    return new TransactionAbortedException("OTHER_SETTINGS", message, cause);
  }
}
