package covenant.jta;

import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Tells from a statement's text which settings it sets, and for how long. Their values come only
 * from the server.
 */
final class Scan {
  /** Whether a statement depends on the settings, and on those from before or after its own. */
  enum Work {
    NONE,
    BEFORE,
    AFTER
  }

  /** Stands for settings whose names are not known. */
  static final String ANY = "*";

  /** The library sets the first four, and the driver the last. */
  static final String NOT_COMPARED =
      "(?:lock|statement|idle_in_transaction_session)_timeout|application_name|client_encoding";

  static final Pattern USER_VARIABLE = Pattern.compile("(?<![@\\w])@\\w{1,64}\\b");
  static final Scan PLAIN = new Scan(Work.AFTER);

  private static final Set<String> COMMANDS =
      Set.of("SET", "RESET", "USE", "SAVEPOINT", "ROLLBACK", "RELEASE", "LOCK", "SHOW", "DO");
  private static final Pattern CALL =
      Pattern.compile(
          "(?i)\\s*+(?:(?:[{][\\s?=]*+)?CALL\\s++|SELECT\\s++(?:[\\w*]++\\s++FROM\\s++)?)"
              + "(?!pg_|current_|(?:set_config|count|min|max|sum|avg|coalesce|exists|now|nextval)\\b)"
              + "(?:[\\w\"`]++[.])?[\"`]?(\\w++)[\"`]?\\s*+[(]");
  private static final String QUOTED = "(?s)(--[^\\n]*+|/\\*.*?\\*/)|%s'(?:[^'\\\\]++|\\\\.)*+'|";
  private static final Pattern POSTGRES_TOKEN =
      Pattern.compile(
          QUOTED.formatted("e")
              + "'[^']*+'|(\\$\\w*+\\$).*?\\2|(?:[\\w.]++|\"[^\"]*+\")++|\\?\\?|\\S");
  private static final Pattern MYSQL_TOKEN =
      Pattern.compile(QUOTED.formatted("") + "\"[^\"]*+\"|[\\w.@]++|:=|\\S");
  private static final Pattern NO_SETTING =
      Pattern.compile(
          "transaction\\w*|constraints|characteristics|session|names|xml|seed|covenant\\..*|"
              + NOT_COMPARED);
  private static final Pattern VARIABLE = Pattern.compile("[a-z_]\\w*(?:\\.[a-z_]\\w*)+");
  private static final Pattern ONLY_SET_CONFIG =
      Pattern.compile(
          "select (?:(?:pg_catalog\\.)?set_config \\([^()]*+\\)(?: as \\w+)?(?: , |$))+");
  private static final Pattern MYSQL_NAME =
      Pattern.compile("(?:@@(?:session\\.|local\\.)?)?(time_zone|sql_mode|@\\w{1,64})");
  private static final Pattern ABOUT_LAST_STATEMENT =
      Pattern.compile("row_count|found_rows|@@.*(?:warning|error)_count");
  private static final Map<String, String> ALIASES =
      Map.of("schema", "search_path", "time", "timezone", "authorization", "role", "all", ANY);

  Work work;

  /** Each name, and whether the setting is local. */
  final Map<String, Boolean> sets = new LinkedHashMap<>();

  /** The variables that it names. */
  final List<String> variables = new ArrayList<>();

  /** What it calls, in lower case, or null. Only the catalog tells whether that sets anything. */
  String function;

  /** The savepoint that it sets or rolls back to, or null. */
  String savepoint;

  boolean rollsBack;

  private final List<String> words = new ArrayList<>();

  private Scan(Work work) {
    this.work = work;
  }

  boolean maySet() {
    return function != null || !sets.isEmpty();
  }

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
        && !COMMANDS.contains(new SqlText(sql, SqlText.Dialect.STANDARD).firstWord())
        && !CALL.matcher(sql).lookingAt();
  }

  static Scan of(Sent sent, boolean isMysql) {
    Scan scan = new Scan(Work.NONE);
    if (sent.isSetter()) {
      if (sent.text().equals(isMysql ? "setCatalog" : "setSchema")) {
        scan.sets.put(isMysql ? "database" : "search_path", false);
      }
      return scan;
    }
    String lower = sent.text().toLowerCase(Locale.ROOT);
    Matcher token = (isMysql ? MYSQL_TOKEN : POSTGRES_TOKEN).matcher(lower + "\n;");
    for (int parameter = 0; token.find(); ) {
      String word = token.group();
      if (word.equals(";") && !scan.words.isEmpty()) {
        scan.readStatement(isMysql, lower);
        scan.words.clear();
      } else if (word.equals("?")) {
        scan.words.add(("'" + sent.values().get(++parameter) + "'").toLowerCase(Locale.ROOT));
      } else if (token.group(1) == null && !word.equals(";")) {
        scan.words.add(word.replace("\"", ""));
      }
    }
    Matcher call = CALL.matcher(lower);
    if (scan.sets.isEmpty() && call.lookingAt()) {
      scan.function = call.group(1);
    }
    scan.sets.keySet().removeIf(NO_SETTING.asMatchPredicate());
    return scan;
  }

  private String word(int at) {
    return at >= 0 && at < words.size() ? words.get(at) : "";
  }

  private void readStatement(boolean isMysql, String text) {
    Work ofThis = sets.isEmpty() ? Work.BEFORE : Work.AFTER;
    boolean works =
        switch (word(0)) {
          case "savepoint", "rollback" -> {
            savepoint = isMysql ? null : word(words.size() - 1);
            rollsBack = word(0).equals("rollback");
            yield false;
          }
          case "release", "lock" -> false;
          default -> isMysql ? readMysql() : readPostgres(text);
        };
    work = works && work == Work.NONE ? ofThis : work;
  }

  /** Returns whether the statement does more than give settings constant values. */
  private boolean readMysql() {
    words.stream().filter(USER_VARIABLE.asMatchPredicate()).forEach(variables::add);
    boolean isSet = word(0).equals("set");
    if (word(0).equals("use") || (isSet && word(1).equals("role"))) {
      sets.put(isSet ? "role" : "database", false);
      return false;
    }
    // A reading before such a statement would change its result.
    if (word(1).equals("statement")
        || words.stream().anyMatch(ABOUT_LAST_STATEMENT.asMatchPredicate())) {
      return true;
    }
    boolean works = !isSet;
    for (int at = 1; at < words.size(); at++) {
      Matcher name = MYSQL_NAME.matcher(word(at));
      boolean isAssigned =
          isSet
              ? word(at + 1).endsWith("=") && word(at - 1).matches("set|session|local|,")
              : word(at + 1).equals(":=")
                  || words.subList(0, at).contains("into") && !word(0).equals("insert");
      if (isAssigned && name.matches()) {
        sets.put(name.group(1), false);
      }
      works |= word(at).equals("(") || (word(at).startsWith("@") && !isAssigned);
    }
    return works;
  }

  /** As {@link #readMysql}. */
  private boolean readPostgres(String text) {
    if (word(0).matches("(re)?set")) {
      boolean isLocal = word(1).equals("local");
      String name = word(isLocal || word(1).equals("session") ? 2 : 1);
      sets.put(ALIASES.getOrDefault(name, name), isLocal);
      addVariable(name);
      return false;
    }
    function = word(0).equals("do") ? text : function;
    for (int at = 0; at < words.size(); at++) {
      String name = word(at).equals("show") ? word(at + 1) : word(at + 2).replace("'", "");
      if (word(at).matches("show|(pg_catalog\\.)?(set_config|current_setting)")) {
        addVariable(name);
      }
      if (word(at).endsWith("set_config") && !word(0).matches("create|alter|prepare")) {
        boolean isNamed = word(at + 2).matches("'[\\w.]+'") && word(at + 3).matches("[,:]");
        sets.put(isNamed ? name : ANY, !lastArgument(at + 2).matches("false|'(f|false|off|0)'"));
      }
    }
    return !ONLY_SET_CONFIG.matcher(String.join(" ", words)).matches();
  }

  private void addVariable(String name) {
    if (VARIABLE.matcher(name).matches()) {
      variables.add(name);
    }
  }

  private String lastArgument(int first) {
    int last = first;
    for (int at = first, depth = 0; at < words.size() && depth >= 0; at++) {
      switch (word(at)) {
        case "(" -> depth++;
        case ")" -> depth--;
        case ",", ">" -> last = depth == 0 ? at + 1 : last;
        default -> {}
      }
    }
    return word(last);
  }
}
