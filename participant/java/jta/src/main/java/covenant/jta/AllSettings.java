package covenant.jta;

import java.sql.SQLException;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.regex.MatchResult;
import java.util.regex.Pattern;

/** Reads the settings of a database's session, when no statement tells which ones matter. */
final class AllSettings {
  private static final Duration CATALOG_AGE = Duration.ofMinutes(1);
  private static final int MAX_VARIABLES = 256;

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

  private static final String POSTGRES_SETTINGS =
      "SELECT lower(name), setting FROM pg_settings WHERE source = 'session' UNION ALL SELECT name,"
          + " nullif(current_setting(name, true), '') FROM unnest('{%s}'::text[]) name";

  private static final String MYSQL_CATALOG =
      """
      SELECT routine_definition, '' FROM information_schema.routines WHERE routine_schema = DATABASE()
      UNION ALL SELECT action_statement, '' FROM information_schema.triggers
      WHERE event_object_schema = DATABASE()\
      """;

  private static final Pattern USER_VARIABLE = Pattern.compile("(?<![@\\w])@\\w{1,64}\\b");

  private static final String POSTGRES_SETTER =
      "SELECT oid, '' FROM pg_proc WHERE oid >= 16384 AND prosrc ~*"
          + " 'set_config|[[:<:]]SET +(LOCAL|SESSION|ROLE|SCHEMA|search_path|[a-z_]+[.])' LIMIT 1";

  private static final Pattern MYSQL_SETTER = Pattern.compile("(?i)\\b(?:SET|INTO)\\s+@|:=");

  /** One of the application's functions may change a setting. It is known after a reading. */
  volatile boolean hasSetters;

  private volatile List<String> known;
  private volatile long knownAt;

  /** It has those that the catalog names, and these. */
  Map<String, String> read(Settings settings, Set<String> more) throws SQLException {
    if (known == null || System.nanoTime() - knownAt > CATALOG_AGE.toNanos()) {
      knownAt = System.nanoTime();
      known = namesIn(settings);
    }
    Set<String> names = new TreeSet<>(known);
    names.addAll(more);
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

  private List<String> namesIn(Settings settings) throws SQLException {
    TreeSet<String> found = new TreeSet<>();
    if (settings.isMysql()) {
      Set<String> texts = settings.pairs(MYSQL_CATALOG).keySet();
      hasSetters = texts.stream().anyMatch(text -> MYSQL_SETTER.matcher("" + text).find());
      for (String text : texts) {
        USER_VARIABLE.matcher("" + text).results().map(MatchResult::group).forEach(found::add);
      }
    } else {
      String hidden = settings.pairs(WITHOUT_HIDDEN).get("with");
      hasSetters = hidden.contains("pg_proc") || !settings.pairs(POSTGRES_SETTER).isEmpty();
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
