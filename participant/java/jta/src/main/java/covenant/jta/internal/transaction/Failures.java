package covenant.jta.internal.transaction;

import covenant.client.CovenantClient;
import covenant.jta.AbortedException;
import covenant.jta.internal.support.Causes;
import java.sql.SQLException;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;

/** Tells the coordinator of the failures of a database that its agent may not see. */
public final class Failures {
  private static final String UNREACHABLE = "DATABASE_UNREACHABLE";
  private static final Duration PAUSE = Duration.ofSeconds(1);
  private static final Duration TIMEOUT = Duration.ofSeconds(1);
  private static final Set<String> OF_SETUP =
      Set.of("NOT_ALLOWED", "PREPARE_DISABLED", "TOO_MANY_PREPARED");

  /** The errors of a server that is read-only, or lacks a resource. */
  private static final String TROUBLES = "25006|5[38]...|1021|1026|1030|1114|1290|1792|1836";

  private static final Set<String> READ_ONLY = Set.of("25006", "1792");

  private static final Set<String> REFUSED_STATES = Set.of("28000", "28P01");
  private static final Set<Integer> REFUSED_NUMBERS =
      Set.of(1044, 1045, 1130, 1698, 1820, 1862, 3118, 4151);

  private final CovenantClient client;

  /** When each database was last reported, by {@link System#nanoTime}. */
  private final Map<String, Long> reported = new HashMap<>();

  Failures(CovenantClient client) {
    this.client = client;
  }

  /** Reports the error of a statement or a commit, unless its cause is the transaction's own. */
  public void saw(Branch branch, Throwable error) {
    String code = branch.hasAgent() ? codeOf(branch, error) : null;
    if (code != null) {
      report(branch.state, branch.name, code);
    }
  }

  /** Whether the server has refused a write in a read-only transaction. */
  public static boolean isRefusedWrite(SQLException error) {
    return READ_ONLY.contains(Branch.sqlState(error));
  }

  /** What to report about a pool that gave no connection. Pools wrap the driver's error. */
  static String codeOfConnecting(Throwable error) {
    for (Throwable cause : Causes.of(error)) {
      if (cause instanceof SQLException sql
          && (REFUSED_STATES.contains(Branch.sqlState(sql))
              || REFUSED_NUMBERS.contains(sql.getErrorCode()))) {
        return "LOGIN_REFUSED";
      }
    }
    return UNREACHABLE;
  }

  private static String codeOf(Branch branch, Throwable error) {
    for (Throwable cause : Causes.of(error)) {
      if (cause instanceof AbortedException ours && ours.code().equals("WRONG_DATABASE")) {
        return ours.code();
      } else if (cause instanceof AbortedException ours && OF_SETUP.contains(ours.code())) {
        return "SETUP";
      } else if (cause instanceof SQLException sql) {
        String code = branch.codeOf(sql);
        if (code.matches(TROUBLES)) {
          return branch.isReadOnly && READ_ONLY.contains(code) ? null : code;
        }
        // The deadline ends connections too.
        return branch.isBroken(sql) && !branch.state.isLate() ? UNREACHABLE : null;
      }
    }
    return null;
  }

  void report(State state, String database, String code) {
    if (!state.isTest && isDue(database)) {
      // Closing the library would wait for a worker of Background.
      var thread =
          new Thread(() -> client.reportFailure(database, code, TIMEOUT), "covenant-report");
      thread.setDaemon(true);
      thread.start();
    }
  }

  private synchronized boolean isDue(String database) {
    long now = System.nanoTime();
    Long last = reported.get(database);
    if (last != null && now - last < PAUSE.toNanos()) {
      return false;
    }
    reported.put(database, now);
    return true;
  }
}
