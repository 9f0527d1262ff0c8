package covenant.jta;

import jakarta.transaction.HeuristicMixedException;
import java.sql.SQLException;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;

/** Tells what an error that ended a transaction means, however a framework has wrapped it. */
public final class Errors {
  private record Meaning(String reason, Effect effect) {}

  private Errors() {}

  /** A name such as CONFLICT, which is the same in all languages. Empty for other errors. */
  public static String reason(Throwable error) {
    return meaning(error).reason;
  }

  /** Any error that is not Covenant's rolls the transaction back, so its effect is NOTHING. */
  public static Effect effect(Throwable error) {
    return meaning(error).effect;
  }

  private static Meaning meaning(Throwable error) {
    List<Throwable> causes = Causes.of(error);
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
