package covenant.jta.internal.xa;

import covenant.jta.internal.support.Causes;
import covenant.jta.internal.support.Passwords;
import covenant.v1.Types.Heuristic;
import java.sql.SQLException;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import javax.transaction.xa.XAException;

/** Reads the error codes of XA. Drivers also throw unchecked exceptions, which have none. */
public final class XaErrors {
  /** The names of the codes from XAER_OUTSIDE (-9) to XA_NOMIGRATE (9). */
  private static final List<String> NAMES =
      List.of(
          ("XAER_OUTSIDE XAER_DUPID XAER_RMFAIL XAER_PROTO XAER_INVAL XAER_NOTA XAER_RMERR XAER_ASYNC"
                  + " -1 0 1 2 XA_RDONLY XA_RETRY XA_HEURMIX XA_HEURRB XA_HEURCOM XA_HEURHAZ"
                  + " XA_NOMIGRATE")
              .split(" "));

  private XaErrors() {}

  public static boolean has(Throwable error, int code) {
    return error instanceof XAException xa && xa.errorCode == code;
  }

  /** Whether the resource says that the branch is rolled back, or can only roll back. */
  public static boolean isRollback(Throwable error) {
    return error instanceof XAException xa
        && xa.errorCode >= XAException.XA_RBBASE
        && xa.errorCode <= XAException.XA_RBEND;
  }

  /**
   * Whether a commit that failed in this way may have rolled the branch back. pgjdbc also gives
   * XAER_RMERR if another session has finished the branch (42704), or is finishing it (55000).
   */
  static boolean mayBeRollback(Throwable error) {
    return has(error, XAException.XAER_RMERR)
        && !(error.getCause() instanceof SQLException sql
            && Arrays.asList("42704", "55000").contains(sql.getSQLState()));
  }

  /** What the resource has done with the branch by itself, or null if it does not say. */
  public static Heuristic heuristic(Throwable error) {
    return switch (error instanceof XAException xa ? xa.errorCode : 0) {
      case XAException.XA_HEURCOM -> Heuristic.HEURISTIC_COMMIT;
      case XAException.XA_HEURRB -> Heuristic.HEURISTIC_ABORT;
      case XAException.XA_HEURMIX -> Heuristic.HEURISTIC_MIXED;
      case XAException.XA_HEURHAZ -> Heuristic.HEURISTIC_HAZARD;
      default -> isRollback(error) ? Heuristic.HEURISTIC_ABORT : null;
    };
  }

  /** Many drivers give an XAException no message, and only its cause says what happened. */
  public static String describe(Throwable error) {
    List<Throwable> causes = Causes.of(error);
    Throwable root = causes.get(causes.size() - 1);
    String said = Passwords.hidden(Objects.requireNonNullElse(error.getMessage(), root.toString()));
    if (!(error instanceof XAException xa)) {
      return said;
    }
    int at = xa.errorCode - XAException.XAER_OUTSIDE;
    String code = at >= 0 && at < NAMES.size() ? NAMES.get(at) : String.valueOf(xa.errorCode);
    return (isRollback(xa) ? "it rolled the branch back, " : "") + "XA code " + code + ": " + said;
  }
}
