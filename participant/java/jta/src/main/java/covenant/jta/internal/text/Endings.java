package covenant.jta.internal.text;

import java.util.Collections;
import java.util.List;
import java.util.Set;

/** Finds the statements in a text that would end the transaction. */
public final class Endings {
  private static final Set<String> SUSPECTS =
      Set.of("COMMIT", "END", "ABORT", "ROLLBACK", "PREPARE", "CREATE");

  private Endings() {}

  /** The keyword of the first such statement, or null. */
  public static String in(SqlText text) {
    // Nearly every text is one statement, and its first word clears it.
    String start = text.peek();
    if (start == null || !(text.hasSemicolon() || SUSPECTS.contains(start))) {
      return null;
    }
    boolean isInBody = false;
    while (text.hasMore()) {
      List<String> words = text.statement();
      String first = words.isEmpty() ? "" : words.get(0);
      List<String> next = words.subList(Math.min(1, words.size()), Math.min(3, words.size()));
      if (isInBody) {
        isInBody = !first.equals("END");
      } else if (first.equals("CREATE")) {
        // The body of a function may have statements of its own, and END closes it.
        int body = Collections.indexOfSubList(words, List.of("BEGIN", "ATOMIC"));
        isInBody = body >= 0 && !words.subList(body + 2, words.size()).equals(List.of("END"));
      } else if (first.equals("PREPARE")) {
        if (next.indexOf("TRANSACTION") == 0) {
          return "PREPARE TRANSACTION";
        }
      } else if (SUSPECTS.contains(first) && !(first.equals("ROLLBACK") && next.contains("TO"))) {
        return first;
      }
    }
    return null;
  }
}
