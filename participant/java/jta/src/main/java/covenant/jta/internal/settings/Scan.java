package covenant.jta.internal.settings;

import static java.util.regex.Pattern.compile;

import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Tells from a statement's text which settings it sets, and for how long. Their values come only
 * from the server.
 */
public final class Scan {
  /** Stands for settings whose names are not known. */
  static final String ALL = "all";

  /** The library sets the first four, and the driver the last. */
  static final String NOT_COMPARED =
      "(?:lock|statement|idle_in_transaction_session)_timeout|application_name|client_encoding";

  static final Pattern USER_VARIABLE = compile("(?<![@\\w])(@\\w{1,64})\\b");
  public static final Scan PLAIN = new Scan();

  private static final String BLANK = "(?:\\s|/\\*.*?\\*/|--[^\\n]*+)*+";
  private static final String CALLS =
      "(?:(?:[{][\\s?=]*+(?:'null'\\s*+=\\s*+)?)?call\\s++|select\\s++(?:[\\w*]++\\s++from\\s++)?)(?:[\\w\"`]++[.])?[\"`]?"
          + "(?!pg_|current_|(?:set_config|count|min|max|sum|avg|coalesce|exists|now|nextval)\\b)"
          + "(\\w++)[\"`]?\\s*+[(]";
  private static final Pattern NOT_PLAIN =
      compile(
          "(?is)"
              + BLANK
              + "(?:(?:(?:re)?set|use|savepoint|rollback|release|lock|show|do)\\b|"
              + CALLS
              + ")");
  private static final Pattern CALL = compile("\\s*+" + CALLS);
  private static final String QUOTED =
      "(?s)--[^\\n]*+|/\\*.*?\\*/|('[\\w.]*+')(?!')|(\\?\\??)|%s'(?:[^'\\\\]++|\\\\.)*+'|";
  private static final Pattern HIDDEN =
      compile(QUOTED.formatted("e") + "'[^']*+'|(\\$\\w*+\\$).*?\\3|\"");
  private static final Pattern MYSQL_HIDDEN = compile(QUOTED.formatted("") + "\"[^\"]*+\"|`");
  private static final Pattern SET =
      compile("\\s*(?:(?:re)?set|(use))\\s+(local\\s+|session\\s+)?([\\w.]*)");
  private static final Pattern SET_CONFIG =
      compile("\\bset_config\\s*\\(\\s*(?:'([\\w.]+)'\\s*[,:])?");
  private static final Pattern ONLY_SET_CONFIG =
      compile("(?s)\\s*select\\s+(?:pg_catalog\\.)?set_config\\s*\\((?!.*\\b(?:select|from)\\b)");
  private static final Pattern IS_LASTING = compile("[,>]\\s*'?f(?:alse)?'?\\s*\\)");
  private static final Pattern ASSIGNED =
      compile(
          "(?:^\\s*set\\s|,)\\s*(?:session\\s+|@@session\\.|@@)?(time_zone|sql_mode|@\\w+)\\s*:?=");
  private static final Pattern ASSIGNED_BY_QUERY =
      compile("(@\\w+(?=\\s*:=)|\\binto\\s+@\\w+(?:\\s*,\\s*@\\w+)*)");
  private static final Pattern NOT_CONSTANT = compile("=[^,]*@|\\(");
  private static final Pattern SAVEPOINT =
      compile("(?s)\\s*(savepoint|release|rollback)\\b.*?(\\w+)\\s*");
  private static final Pattern NAMED =
      compile(
          "(?:(?:current_setting|set_config)\\s*\\(\\s*'|\\b(?:show|set(?:\\s+local|\\s+session)?)\\s+)"
              + "([a-z_]\\w*(?:\\.[a-z_]\\w*)+)");
  private static final Pattern NO_SETTING =
      compile(
          "transaction\\w*|constraints|characteristics|session|names|xml|seed|covenant\\..*|"
              + NOT_COMPARED);
  private static final Pattern ABOUT_LAST_STATEMENT =
      compile("^\\s*set\\s+statement\\b|\\b(?:row_count|found_rows|warning_count|error_count)\\b");
  private static final Map<String, String> ALIASES =
      Map.of("schema", "search_path", "time", "timezone", "authorization", "role");

  /** Each name, and whether the setting is local. */
  public final Map<String, Boolean> sets = new LinkedHashMap<>();

  /** The first word and the name of each statement about a savepoint. */
  public final List<Map.Entry<String, String>> savepoints = new ArrayList<>();

  List<String> variables = List.of();

  /** It does more than give settings constant values, so it depends on them. */
  public boolean works = true;

  /** No work precedes the statements that set. */
  public boolean setsFirst = true;

  /** What it calls, or null. Only the catalog tells whether that sets anything. */
  public String function;

  private Scan() {}

  /** A quick test that rules out most texts. */
  static boolean isPlain(String sql) {
    int end = sql.indexOf(';');
    for (int at = sql.indexOf('_'); at >= 0; at = sql.indexOf('_', at + 1)) {
      if (sql.regionMatches(true, at, "_config", 0, 7)
          || sql.regionMatches(true, at, "_setting", 0, 8)) {
        return false;
      }
    }
    return (end < 0 || end == sql.length() - 1)
        && sql.indexOf('@') < 0
        && !NOT_PLAIN.matcher(sql).lookingAt();
  }

  static Scan of(Sent sent, boolean isMysql) {
    Scan scan = new Scan();
    scan.works = false;
    if (sent.isSetter()) {
      // MySQL's drivers can be told to take either for the database.
      if (isMysql || sent.text().equals("setSchema")) {
        scan.sets.put(isMysql ? "database" : "search_path", false);
      }
      return scan;
    }
    String lower = sent.text().toLowerCase(Locale.ROOT);
    int[] parameters = {0};
    String bare =
        (isMysql ? MYSQL_HIDDEN : HIDDEN)
            .matcher(lower)
            .replaceAll(found -> {
              if ("?".equals(found.group(2))) {
                String value = String.valueOf(sent.values().get(++parameters[0]));
                return value.matches("[\\w.]*") ? "'" + value.toLowerCase(Locale.ROOT) + "'" : "''";
              }
              return found.group(1) != null
                  ? found.group(1)
                  : found.group().length() > 1 ? " " : "";
            });
    for (String statement : bare.split(";")) {
      Matcher savepoint = SAVEPOINT.matcher(statement);
      if (savepoint.matches()) {
        scan.savepoints.add(Map.entry(savepoint.group(1), savepoint.group(2)));
      } else if (!statement.isBlank() && !statement.strip().startsWith("lock")) {
        int count = scan.sets.size();
        boolean isWork = isMysql ? scan.readMysql(statement) : scan.readPostgres(statement);
        scan.setsFirst &= !scan.works || scan.sets.size() == count;
        scan.works |= isWork;
        Matcher call = CALL.matcher(statement);
        scan.function =
            statement.strip().matches("(?s)do\\b.*")
                ? lower
                : call.lookingAt() ? call.group(1) : scan.function;
      }
    }
    scan.variables =
        all(isMysql ? USER_VARIABLE : NAMED, lower.equals(scan.function) ? lower : bare);
    scan.sets.keySet().removeIf(NO_SETTING.asMatchPredicate());
    return scan;
  }

  static List<String> all(Pattern pattern, String text) {
    return pattern.matcher(text).results().map(found -> found.group(1)).toList();
  }

  /** Returns whether the statement does more than give settings constant values. */
  private boolean readPostgres(String statement) {
    Matcher set = SET.matcher(statement);
    if (set.lookingAt()) {
      sets.put(
          ALIASES.getOrDefault(set.group(3), set.group(3)),
          String.valueOf(set.group(2)).startsWith("local"));
      return false;
    }
    if (!statement.strip().matches("(?s)(create|alter|prepare)\\b.*")) {
      boolean isLocal = !IS_LASTING.matcher(statement).find();
      all(SET_CONFIG, statement).forEach(name -> sets.put(name == null ? ALL : name, isLocal));
    }
    return !ONLY_SET_CONFIG.matcher(statement).lookingAt();
  }

  /** As {@link #readPostgres}. */
  private boolean readMysql(String statement) {
    Matcher set = SET.matcher(statement);
    boolean isSet = set.lookingAt();
    if (isSet && (set.group(1) != null || set.group(3).equals("role"))) {
      sets.put(set.group(1) != null ? "database" : "role", false);
    } else if (!ABOUT_LAST_STATEMENT.matcher(statement).find()) {
      // A reading before such a statement would change its result.
      var names =
          isSet
              ? all(ASSIGNED, statement)
              : all(USER_VARIABLE, all(ASSIGNED_BY_QUERY, statement).toString());
      names.forEach(name -> sets.put(name, false));
    }
    return !isSet || NOT_CONSTANT.matcher(statement).find();
  }
}
