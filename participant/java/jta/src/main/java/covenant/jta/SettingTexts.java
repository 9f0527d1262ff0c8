package covenant.jta;

import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Finds which settings a text changes, and for how long. Their values come from the server. */
final class SettingTexts {
  enum Action {
    SET,
    SET_LOCAL,
    SAVEPOINT,
    ROLL_BACK
  }

  /** The name is that of a setting or of a savepoint. */
  record Step(Action action, String name) {
    boolean sets() {
      return action == Action.SET || action == Action.SET_LOCAL;
    }
  }

  /** The name in RESET ALL. */
  static final String ALL = "all";

  private static final String FUNCTION = "set_config";
  private static final Set<String> COMMANDS =
      Set.of("SET", "RESET", "USE", "SAVEPOINT", "ROLLBACK");
  private static final String COMMENT = "(?s)(--[^\\n]*+|/\\*.*?\\*/)|";
  private static final String ESCAPED = "'(?:[^'\\\\]++|\\\\.)*+'|";
  private static final Pattern POSTGRES_TOKEN =
      Pattern.compile(
          COMMENT
              + "e"
              + ESCAPED
              + "'[^']*+'|(\\$\\w*+\\$).*?\\2|(?:[\\w.]++|\"[^\"]*+\")++|\\?\\?|\\S");
  private static final Pattern MYSQL_TOKEN =
      Pattern.compile(COMMENT + ESCAPED + "\"[^\"]*+\"|[\\w.@]++|:=|\\S");

  /** It leaves out what the transaction and the driver set, and words that name no setting. */
  private static final Pattern POSTGRES_NAME =
      Pattern.compile(
          "(?!(?:transaction\\w*|constraints|characteristics|session|names|xml|seed|covenant\\..*"
              + "|(?:lock|statement|idle_in_transaction_session)_timeout|application_name"
              + "|client_encoding)$)[a-z_]\\w*(?:\\.[a-z_]\\w*)*");

  private static final Pattern MYSQL_NAME =
      Pattern.compile("(?:@@(?:session\\.|local\\.)?)?(time_zone|sql_mode|@\\w{1,64})");
  private static final Pattern ABOUT_LAST_STATEMENT =
      Pattern.compile("row_count|found_rows|@@.*(?:warning|error)_count");
  private static final Map<String, String> ALIASES =
      Map.of("schema", "search_path", "time", "timezone", "authorization", "session_authorization");

  /** A driver has its own idea of MySQL's database, which USE need not change. */
  private static final List<Step> DATABASE =
      List.of(new Step(Action.SET, "catalog"), new Step(Action.SET, "database"));

  private final List<Step> steps = new ArrayList<>();
  private final List<String> words = new ArrayList<>();

  private SettingTexts() {}

  /** A quick test that rules out most texts. */
  static boolean mayHaveSteps(String sql) {
    int end = sql.indexOf(';');
    return (end >= 0 && end < sql.length() - 1)
        || COMMANDS.contains(new SqlText(sql, SqlText.Dialect.STANDARD).firstWord())
        || callsFunction(sql);
  }

  static boolean isFollowed(String name) {
    return POSTGRES_NAME.matcher(name).matches();
  }

  static boolean callsFunction(String sql) {
    for (int at = sql.indexOf('_'); at >= 0; at = sql.indexOf('_', at + 1)) {
      if (sql.regionMatches(true, at - "set".length(), FUNCTION, 0, FUNCTION.length())) {
        return true;
      }
    }
    return false;
  }

  static List<Step> ofSetter(String method, boolean isMysql) {
    if (!method.equals(isMysql ? "setCatalog" : "setSchema")) {
      return List.of();
    }
    return isMysql ? DATABASE : List.of(new Step(Action.SET, "search_path"));
  }

  static List<Step> of(String sql, Map<Integer, Object> parameters, boolean isMysql) {
    SettingTexts text = new SettingTexts();
    Matcher token =
        (isMysql ? MYSQL_TOKEN : POSTGRES_TOKEN).matcher(sql.toLowerCase(Locale.ROOT) + "\n;");
    int parameter = 0;
    while (token.find()) {
      String word = token.group();
      if (word.equals(";")) {
        if (isMysql) {
          text.readMysql();
        } else {
          text.readPostgres();
        }
        text.words.clear();
      } else if (word.equals("?")) {
        text.words.add(
            ("'" + parameters.getOrDefault(++parameter, "") + "'").toLowerCase(Locale.ROOT));
      } else if (token.group(1) == null) {
        text.words.add(word.replace("\"", ""));
      }
    }
    return text.steps;
  }

  private String word(int at) {
    return at < words.size() ? words.get(at) : "";
  }

  private void readMysql() {
    if (word(0).equals("use")) {
      steps.addAll(DATABASE);
    }
    // A reading before such a statement would change its result.
    if (!word(0).equals("set")
        || word(1).equals("statement")
        || words.stream().anyMatch(ABOUT_LAST_STATEMENT.asMatchPredicate())) {
      return;
    }
    if (word(1).equals("role")) {
      steps.add(new Step(Action.SET, "role"));
    }
    for (int at = 1; at < words.size(); at++) {
      Matcher name = MYSQL_NAME.matcher(word(at));
      if (name.matches()
          && word(at + 1).endsWith("=")
          && word(at - 1).matches("set|session|local|,")) {
        steps.add(new Step(Action.SET, name.group(1)));
      }
    }
  }

  private void readPostgres() {
    switch (word(0)) {
      case "savepoint" -> steps.add(new Step(Action.SAVEPOINT, word(1)));
      case "rollback" -> steps.add(new Step(Action.ROLL_BACK, word(words.size() - 1)));
      case "set", "reset" -> {
        boolean isLocal = word(1).equals("local");
        String name = word(isLocal || word(1).equals("session") ? 2 : 1);
        add(ALIASES.getOrDefault(name, name), isLocal);
      }
      case "create", "alter", "prepare" -> {}
      default -> {
        for (int at = 0; at < words.size(); at++) {
          boolean isCall = word(at).equals(FUNCTION) || word(at).equals("pg_catalog." + FUNCTION);
          if (isCall && word(at + 2).startsWith("'")) {
            add(
                word(at + 2).replace("'", ""),
                !lastArgument(at + 2).matches("false|'(f|false|off|0)'"));
          }
        }
      }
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

  private void add(String name, boolean isLocal) {
    if (isFollowed(name)) {
      steps.add(new Step(isLocal ? Action.SET_LOCAL : Action.SET, name));
    }
  }
}
