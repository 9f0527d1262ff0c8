package covenant.jta.internal.text;

import java.util.Collections;
import java.util.List;
import java.util.Set;

/** Finds the statements before which MySQL and MariaDB commit, such as DDL and LOCK TABLES. */
public final class ImplicitCommits {
  private static final Set<String> KEYWORDS =
      Set.of(
          "ALTER CREATE DROP RENAME TRUNCATE LOCK ANALYZE CHECK OPTIMIZE REPAIR FLUSH GRANT REVOKE"
              .split(" "));

  /** After these words, CREATE, DROP and ANALYZE commit nothing. */
  private static final Set<String> EXCEPTIONS =
      Set.of("TEMPORARY", "PREPARE", "FORMAT", "SELECT", "UPDATE", "DELETE");

  private static final Set<String> MAY_COMMIT =
      Set.of("CALL", "EXECUTE", "COMMIT", "BEGIN", "START", "UNLOCK");

  private ImplicitCommits() {}

  /** Whether the first statement of a text is one. */
  public static boolean isFirstIn(String sql) {
    return isOne(new SqlText(sql, SqlText.Dialect.MYSQL).statement());
  }

  /** Whether a statement of a text is one, and follows another. */
  public static boolean isLaterIn(String sql) {
    SqlText text = new SqlText(sql, SqlText.Dialect.MYSQL);
    if (!text.hasSemicolon() || isOne(text.statement())) {
      return false;
    }
    while (text.hasMore()) {
      if (isOne(text.statement())) {
        return true;
      }
    }
    return false;
  }

  /** Whether a text commits outside XA, or calls a procedure that may. A batch has no text. */
  public static boolean mayBeIn(String sql) {
    SqlText text = new SqlText(sql == null ? "" : sql, SqlText.Dialect.MYSQL);
    while (text.hasMore()) {
      List<String> tokens = text.statement();
      // A procedure is also called as {call name()} and {? = call name()}.
      String first = tokens.stream().filter(token -> token.length() > 1).findFirst().orElse("");
      if (isOne(tokens)
          || MAY_COMMIT.contains(first)
          || (first.equals("SET") && tokens.contains("AUTOCOMMIT"))) {
        return true;
      }
    }
    return false;
  }

  /** Whether no part of a text can have run if it fails. */
  public static boolean isOneStep(String sql) {
    List<String> tokens = new SqlText(sql, SqlText.Dialect.MYSQL).tokens();
    return Collections.disjoint(tokens, Set.of(";", "CALL", "EXECUTE"));
  }

  private static boolean isOne(List<String> tokens) {
    // The servers also run what follows the version in a comment such as /*!40000 or /*M!100100.
    List<String> words = tokens.stream().dropWhile(token -> token.length() == 1).limit(4).toList();
    if (words.isEmpty() || !KEYWORDS.contains(words.get(0))) {
      return false;
    }
    boolean replaces = words.contains("REPLACE") && words.contains("OR");
    List<String> head = words.subList(1, Math.min(words.size(), replaces ? 4 : 2));
    return Set.of("GRANT", "REVOKE").contains(words.get(0))
        || Collections.disjoint(head, EXCEPTIONS);
  }
}
