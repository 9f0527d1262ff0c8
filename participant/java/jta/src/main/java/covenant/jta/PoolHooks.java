package covenant.jta;

import static java.lang.System.Logger.Level.DEBUG;
import static java.lang.System.Logger.Level.WARNING;

import covenant.jta.ConnectionHook.SetUp;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeSet;
import java.util.regex.MatchResult;
import java.util.regex.Pattern;

/**
 * Gives a further connection of a transaction the settings that the application's DataSource would
 * have given it, although it shares the session of an earlier one.
 */
final class PoolHooks {
  private static final Duration CATALOG_AGE = Duration.ofMinutes(1);
  private static final int MAX_VARIABLES = 256;

  /** Gives a clause that puts an empty table in the place of each catalog that is hidden. */
  private static final String WITHOUT_HIDDEN =
      """
      SELECT 'with', coalesce('WITH ' || string_agg(t || ' AS (SELECT (NULL::' || t || ').*)', ', '), '')
      FROM unnest('{pg_proc,pg_policy,pg_attrdef,pg_rewrite}'::text[]) t
      WHERE NOT has_table_privilege(t, 'SELECT')""";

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
      '(?:current_setting|set_config) *[(][[:space:]]*''([a-z_][a-z0-9_]*(?:[.][a-z_][a-z0-9_]*)+)''', 'gi') found""";

  private static final String POSTGRES_SETTINGS =
      "SELECT lower(name), setting FROM pg_settings WHERE source = 'session' UNION ALL SELECT name,"
          + " nullif(current_setting(name, true), '') FROM unnest('{%s}'::text[]) name";

  private static final String MYSQL_CATALOG =
      """
      SELECT routine_definition, '' FROM information_schema.routines WHERE routine_schema = DATABASE()
      UNION ALL SELECT action_statement, '' FROM information_schema.triggers
      WHERE event_object_schema = DATABASE()""";

  private static final Pattern USER_VARIABLE = Pattern.compile("(?<![@\\w])@\\w{1,64}\\b");

  private final CovenantDataSource source;
  private volatile List<String> names;
  private volatile long namesAt;

  /** The DataSource was seen to give two connections of a transaction different settings. */
  private volatile boolean hasChosen;

  PoolHooks(CovenantDataSource source) {
    this.source = source;
  }

  /** Comes before the first use of a connection whose branch had a session already. */
  void setUp(SetUp hook, Handle handle, Connection connection) throws SQLException {
    if (handle.settings() == null) {
      return;
    }
    handle.seat.isBeingSetUp = true;
    boolean hasRun;
    try {
      hasRun = hook.runOn(connection);
    } finally {
      handle.seat.isBeingSetUp = false;
    }
    if (!handle.seat.wasSetUp) {
      askPool(hook, handle, hasRun);
    }
  }

  private void askPool(SetUp hook, Handle handle, boolean hasRun) throws SQLException {
    Branch branch = handle.tie.branch();
    Map<String, String> wanted = hook.hasRoom() ? ofAnother() : null;
    if (wanted != null) {
      branch.use.lock();
      try {
        hasChosen |= branch.sharing.beginWith(handle.seat, wanted, () -> read(handle.settings()));
      } finally {
        branch.use.unlock();
      }
    } else if (!hasRun) {
      Setup setup = branch.core.setup;
      String why = "its pool has no further connection to show what the DataSource would set";
      if (hasChosen || setup.sharingRule == ConnectionSettings.STRICT) {
        throw branch.state.fail(Settings.refusal(source.name(), new SQLException(why))).forJdbc();
      }
      if (setup.warnings.add("full pool")) {
        String what =
            "a connection to {0} has the settings of an earlier one, because {1}; if that chooses"
                + " tenants, do so in a DelegatingDataSource";
        Background.LOG.log(WARNING, what, source.name(), why);
      }
    }
  }

  /** The settings of the connection that the DataSource gives now, or null if it gives none. */
  private Map<String, String> ofAnother() {
    try (Connection other = source.connect()) {
      Settings settings = source.settingsOf(other);
      Map<String, String> found = read(settings);
      if (!other.getAutoCommit()) {
        other.rollback();
      }
      return found;
    } catch (SQLException e) {
      Background.LOG.log(DEBUG, "a pool gave no further connection", e);
      return null;
    }
  }

  private Map<String, String> read(Settings settings) throws SQLException {
    if (names == null || System.nanoTime() - namesAt > CATALOG_AGE.toNanos()) {
      namesAt = System.nanoTime();
      names = namesIn(settings);
    }
    if (!settings.isMysql()) {
      var found = settings.pairs(POSTGRES_SETTINGS.formatted(String.join(",", names)));
      found.keySet().removeIf(name -> !SettingTexts.isFollowed(name));
      return found;
    }
    Map<String, String> found = new HashMap<>();
    for (String name : names) {
      found.put(name, settings.read(name));
    }
    return found;
  }

  private static List<String> namesIn(Settings settings) throws SQLException {
    TreeSet<String> found = new TreeSet<>();
    if (settings.isMysql()) {
      for (String text : settings.pairs(MYSQL_CATALOG).keySet()) {
        USER_VARIABLE.matcher("" + text).results().map(MatchResult::group).forEach(found::add);
      }
    } else {
      String hidden = settings.pairs(WITHOUT_HIDDEN).get("with");
      found.addAll(settings.pairs(hidden + POSTGRES_CATALOG).keySet());
    }
    while (found.size() > MAX_VARIABLES) {
      found.pollLast();
    }
    found.addAll(
        settings.isMysql()
            ? List.of("catalog", "database", "role", "time_zone", "sql_mode")
            : List.of("search_path", "role"));
    return List.copyOf(found);
  }
}
