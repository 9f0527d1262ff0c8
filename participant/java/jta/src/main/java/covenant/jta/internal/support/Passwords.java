package covenant.jta.internal.support;

import static java.lang.System.Logger.Level.DEBUG;

import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.sql.DataSource;

/** Keeps passwords out of errors. Drivers and pools quote a URL that they cannot use, or a part. */
public final class Passwords {
  private static final List<String> URL_GETTERS = List.of("getJdbcUrl", "getUrl", "getURL");
  private static final Pattern QUOTED_LOGIN =
      Pattern.compile("(?i)(?:password|pwd)\\d?=|(?:jdbc:|://)\\S*@");
  private static final List<Pattern> IN_URL =
      List.of(
          Pattern.compile("(?is)(?:password|pwd)\\d?=([^&]*)"),
          Pattern.compile("(?s)^(?:[^/]*//|(?:jdbc:)?\\w+:/?)[^:?]*:(?!\\d+/\\w*\\?\\w+=)(.*)@"));

  /** Shorter pieces of a password occur in any text. */
  private static final int MIN_PIECE = 3;

  private Passwords() {}

  /** Throws a replacement for an error of a pool, if it or a cause may show a password. */
  public static void hide(String database, DataSource pool, Exception error) throws SQLException {
    List<String> pieces = piecesIn(urlOf(pool));
    boolean mayShow =
        Causes.of(error).stream()
            .map(cause -> String.valueOf(cause.getMessage()))
            .anyMatch(said ->
                QUOTED_LOGIN.matcher(said).find() || pieces.stream().anyMatch(said::contains));
    if (mayShow) {
      String why =
          "the pool of %s failed with a %s, whose message is left out because it may show a"
              + " password; check the URL, and give the user and the password apart from it";
      SQLException sql = error instanceof SQLException own ? own : new SQLException("", "08001");
      throw new SQLException(
          why.formatted(database, error.getClass().getName()),
          sql.getSQLState(),
          sql.getErrorCode());
    }
  }

  /** A driver's message, unless it quotes a login. */
  public static String hidden(String said) {
    return QUOTED_LOGIN.matcher(said).find()
        ? "the message is left out, because it may show a password"
        : said;
  }

  private static List<String> piecesIn(String url) {
    List<String> pieces = new ArrayList<>();
    for (Pattern form : IN_URL) {
      for (Matcher found = form.matcher(url); found.find(); ) {
        pieces.addAll(List.of(found.group(1).split("[:/?#@&=,;%()\\[\\]\\s]")));
      }
    }
    pieces.removeIf(piece -> piece.length() < MIN_PIECE);
    return pieces;
  }

  private static String urlOf(DataSource pool) {
    for (String getter : URL_GETTERS) {
      try {
        return String.valueOf(pool.getClass().getMethod(getter).invoke(pool));
      } catch (ReflectiveOperationException e) {
        Background.LOG.log(DEBUG, "a pool has no method {0}", getter);
      }
    }
    return "";
  }
}
