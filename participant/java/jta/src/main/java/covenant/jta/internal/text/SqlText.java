package covenant.jta.internal.text;

import java.util.ArrayList;
import java.util.List;
import java.util.Locale;

/** Reads the words of a text of SQL, without its comments and its quoted parts. */
public final class SqlText {
  public enum Dialect {
    /** Also PostgreSQL's default. */
    STANDARD,
    /** PostgreSQL with standard_conforming_strings off. */
    ESCAPING,
    MYSQL
  }

  private final String text;
  private final Dialect dialect;
  private int at;

  public SqlText(String text, Dialect dialect) {
    this.text = text;
    this.dialect = dialect;
  }

  boolean hasMore() {
    return at < text.length();
  }

  /** Whether the rest may have more than one statement. */
  public boolean hasSemicolon() {
    return text.indexOf(';', at) >= 0;
  }

  /** The next token, which stays unread. */
  String peek() {
    int start = at;
    String token = token();
    at = start;
    return token;
  }

  /** Reads the first token that is no opening parenthesis. It is empty if there is none. */
  public String firstWord() {
    String token = token();
    while ("(".equals(token)) {
      token = token();
    }
    return token == null ? "" : token;
  }

  /** All tokens that are left, without the semicolons at the end. */
  public List<String> tokens() {
    List<String> tokens = new ArrayList<>();
    for (String token = token(); token != null; token = token()) {
      tokens.add(token);
    }
    while (!tokens.isEmpty() && tokens.get(tokens.size() - 1).equals(";")) {
      tokens.remove(tokens.size() - 1);
    }
    return tokens;
  }

  /** The tokens up to the next semicolon. */
  List<String> statement() {
    List<String> words = new ArrayList<>();
    for (String token = token(); token != null && !token.equals(";"); token = token()) {
      words.add(token);
    }
    return words;
  }

  /** The next word in upper case, or the first character of anything else; null at the end. */
  public String token() {
    skipSpaceAndComments();
    if (at >= text.length()) {
      return null;
    }
    int start = at;
    char first = text.charAt(at++);
    boolean isMysql = dialect == Dialect.MYSQL;
    if (first == '\'' || first == '"') {
      skipQuoted(first, isMysql || (first == '\'' && dialect == Dialect.ESCAPING));
    } else if (first == '`' && isMysql) {
      skipQuoted(first, false);
    } else if ((first == 'E' || first == 'e') && text.startsWith("'", at)) {
      at++;
      skipQuoted('\'', true);
    } else if (first == '$' && !isMysql) {
      skipDollarQuoted(start);
    } else if (isLetter(first)) {
      while (at < text.length() && (isLetterOrDigit(text.charAt(at)) || text.charAt(at) == '$')) {
        at++;
      }
      return text.substring(start, at).toUpperCase(Locale.ROOT);
    }
    return String.valueOf(first);
  }

  private void skipSpaceAndComments() {
    int depth = 0;
    while (at < text.length()) {
      if (dialect == Dialect.MYSQL && depth == 0 && isRunComment()) {
        return;
      } else if (text.startsWith("/*", at)) {
        depth = dialect == Dialect.MYSQL ? 1 : depth + 1;
        at += 2;
      } else if (depth > 0 && text.startsWith("*/", at)) {
        depth--;
        at += 2;
      } else if (depth > 0 || text.charAt(at) <= ' ') {
        at++;
      } else if (isLineComment()) {
        while (at < text.length() && text.charAt(at) != '\n' && text.charAt(at) != '\r') {
          at++;
        }
      } else {
        return;
      }
    }
  }

  /** MySQL and MariaDB run the content of such a comment. */
  private boolean isRunComment() {
    return text.startsWith("/*!", at) || text.startsWith("/*M!", at);
  }

  private boolean isLineComment() {
    if (dialect != Dialect.MYSQL) {
      return text.startsWith("--", at);
    }
    return text.charAt(at) == '#'
        || (text.startsWith("--", at) && (at + 2 == text.length() || text.charAt(at + 2) <= ' '));
  }

  private void skipQuoted(char quote, boolean isEscaped) {
    while (at < text.length()) {
      char one = text.charAt(at++);
      boolean isDoubled = one == quote && at < text.length() && text.charAt(at) == quote;
      if (isDoubled || (isEscaped && one == '\\')) {
        at++;
      } else if (one == quote) {
        return;
      }
    }
  }

  private void skipDollarQuoted(int start) {
    int end = at;
    if (end < text.length() && isLetter(text.charAt(end))) {
      while (end < text.length() && isLetterOrDigit(text.charAt(end))) {
        end++;
      }
    }
    if (text.startsWith("$", end)) {
      String delimiter = text.substring(start, end + 1);
      int closing = text.indexOf(delimiter, end + 1);
      at = closing < 0 ? at : closing + delimiter.length();
    }
  }

  private static boolean isLetter(char one) {
    return one >= 0x80 || one == '_' || Character.isLetter(one);
  }

  private static boolean isLetterOrDigit(char one) {
    return isLetter(one) || (one >= '0' && one <= '9');
  }
}
