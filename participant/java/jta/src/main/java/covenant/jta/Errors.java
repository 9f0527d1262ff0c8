package covenant.jta;

import covenant.jta.internal.support.Causes;
import jakarta.transaction.HeuristicMixedException;
import java.sql.SQLException;
import java.util.Collections;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.stream.Stream;

/** Tells what an error that ended a transaction means, however a framework has wrapped it. */
public final class Errors {
  private record Meaning(String reason, Effect effect) {}

  /**
   * @hidden
   */
  public static final String CALLBACK_FAILED = "CALLBACK_FAILED";

  /** These are the application's own exceptions, which may not allow suppressed ones. */
  private static final Set<Throwable> AFTER_COMMIT =
      Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));

  private Errors() {}

  /**
   * Gives the error of a callback that ran after the commit the reason CALLBACK_FAILED and the
   * effect PARTIAL. It is for a framework that passes such an error on to the application.
   */
  public static void markAfterCommit(Throwable error) {
    AFTER_COMMIT.add(error);
  }

  /** A name such as CONFLICT, which is the same in all languages. Empty for other errors. */
  public static String reason(Throwable error) {
    return meaning(error).reason;
  }

  /** An error of the application rolls the transaction back, unless it follows the commit. */
  public static Effect effect(Throwable error) {
    return meaning(error).effect;
  }

  private static Meaning meaning(Throwable error) {
    List<Throwable> causes = Causes.of(error);
    if (causes.stream().anyMatch(AFTER_COMMIT::contains)) {
      return new Meaning(CALLBACK_FAILED, Effect.PARTIAL);
    }
    // A driver's error keeps its type, and carries its meaning as a suppressed exception.
    Stream<Throwable> notes =
        causes.stream()
            .filter(SQLException.class::isInstance)
            .flatMap(cause -> Stream.of(cause.getSuppressed()));
    return Stream.concat(causes.stream(), notes)
        .map(Errors::ownMeaning)
        .filter(Objects::nonNull)
        .findFirst()
        .orElse(new Meaning("", Effect.NOTHING));
  }

  private static Meaning ownMeaning(Throwable error) {
    if (error instanceof AbortedException aborted) {
      return new Meaning(aborted.reason(), aborted.effect());
    }
    if (error instanceof UnknownOutcomeException unknown) {
      return new Meaning(unknown.reason(), unknown.effect());
    }
    if (error instanceof KeyLostException) {
      return new Meaning(KeyLostException.REASON, Effect.PARTIAL);
    }
    return error instanceof HeuristicMixedException
        ? new Meaning("HEURISTIC", Effect.PARTIAL)
        : null;
  }
}
