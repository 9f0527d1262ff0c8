package covenant.jta.internal.support;

import java.io.IOException;
import java.sql.SQLException;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/**
 * Reads and chooses the causes of an error. Spring's web stacks search them for signs that their
 * own client has gone, and may then answer 200. A broken connection to a database or to the
 * coordinator leaves the same signs, so the library's errors must not show them.
 */
public final class Causes {
  /** Ends the search through a chain of causes that has a cycle. */
  private static final int MAX_CAUSES = 64;

  private static final Set<String> MISLEADING_TYPES =
      Set.of("AbortedException", "EOFException", "EofException");
  private static final Pattern MISLEADING_TEXT =
      Pattern.compile("broken pipe|connection reset by peer", Pattern.CASE_INSENSITIVE);

  private Causes() {}

  /** An error and its causes, outermost first. */
  public static List<Throwable> of(Throwable error) {
    return Stream.iterate(error, Objects::nonNull, Throwable::getCause).limit(MAX_CAUSES).toList();
  }

  /**
   * The cause to give an error with this message. It is the real one, which may be null, unless
   * that would mislead. The real one is then a suppressed exception, so stack traces still show it.
   */
  public static Throwable shown(String message, Throwable real) {
    List<Throwable> chain = of(real);
    String innermost = real == null ? message : chain.get(chain.size() - 1).getMessage();
    if (!MISLEADING_TEXT.matcher(String.valueOf(innermost)).find()
        && chain.stream().noneMatch(Causes::hasMisleadingType)) {
      return real;
    }
    IOException neutral = new IOException("a connection or a stream broke off");
    if (real != null) {
      neutral.addSuppressed(real);
    }
    return real instanceof SQLException sql
        ? new SQLException(sql.getMessage(), sql.getSQLState(), sql.getErrorCode(), neutral)
        : neutral;
  }

  private static boolean hasMisleadingType(Throwable error) {
    return MISLEADING_TYPES.contains(error.getClass().getSimpleName());
  }
}
