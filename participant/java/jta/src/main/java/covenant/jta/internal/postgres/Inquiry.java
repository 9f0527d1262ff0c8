package covenant.jta.internal.postgres;

import static java.lang.System.Logger.Level.DEBUG;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import covenant.jta.UnknownOutcomeException;
import covenant.jta.internal.support.Background;
import covenant.jta.internal.support.Lease;
import covenant.jta.internal.transaction.BranchErrors;
import covenant.jta.internal.transaction.Database;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;

/**
 * Asks PostgreSQL what became of a COMMIT whose answer was lost, as docs/reference/sql-branches.md
 * explains.
 */
public final class Inquiry {
  /** Names the server's process, the transaction's begin, and its id there. */
  static final String TICKET =
      "concat_ws(',', extract(epoch FROM pg_postmaster_start_time())::numeric,"
          + " extract(epoch FROM now()), pg_current_xact_id_if_assigned())";

  private static final String SQL =
      """
      DO $$ DECLARE sent numeric[] := ARRAY[TICKET]; id xid8 := sent[3]::text; BEGIN
      IF (extract(epoch FROM pg_postmaster_start_time())::numeric = sent[1] AND id IS NOT NULL
        AND (SELECT stats_reset FROM pg_stat_bgwriter) < to_timestamp(sent[2])) IS NOT TRUE
      THEN RAISE 'the server cannot tell'; END IF;
      FOR i IN 1..60 LOOP
        EXIT WHEN pg_xact_status(id) <> 'in progress';
        PERFORM pg_sleep(0.05), pg_stat_clear_snapshot();
        PERFORM pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_xid = id::xid AND state = 'idle in transaction';
      END LOOP;
      CASE pg_xact_status(id) WHEN 'committed' THEN NULL; WHEN 'aborted' THEN RAISE 'rolled back' USING ERRCODE = 'CV003';
        ELSE RAISE 'the commit has not ended'; END CASE;
      IF current_setting('synchronous_standby_names') <> '' THEN
        IF current_setting('synchronous_commit') <> 'remote_apply' THEN SET LOCAL synchronous_commit = on; END IF;
        BEGIN INSERT INTO covenant_agent.proof VALUES (0, id); RAISE SQLSTATE 'CV004'; EXCEPTION WHEN SQLSTATE 'CV004' THEN END;
      END IF; END $$
      """;

  private static final String ROLLED_BACK = "CV003";
  private static final long TIMEOUT_MS = 5_000;

  /** The pause after a connection has failed, before the pool's next one is tried. */
  private static final long PAUSE_MS = 50;

  private enum Answer {
    COMMITTED,
    ROLLED_BACK,
    UNKNOWN
  }

  private Inquiry() {}

  /** Returns if the branch has committed. Throws an abort if it has not, and else the doubt. */
  public static void settle(PostgresBranch branch, String ticket, UnknownOutcomeException doubt)
      throws UnknownOutcomeException {
    // The broken connection goes back first, because the pool may have no other.
    branch.lease.cut();
    var answer =
        new CompletableFuture<Answer>().completeOnTimeout(Answer.UNKNOWN, TIMEOUT_MS, MILLISECONDS);
    // The pool may take long to give a connection, so a worker waits for it.
    Runnable asking =
        () -> {
          while (!answer.isDone()) {
            try {
              answer.complete(ask(branch.source, ticket));
            } catch (SQLException | RuntimeException e) {
              Background.LOG.log(DEBUG, "asking " + branch.name + " about a commit", e);
              LockSupport.parkNanos(MILLISECONDS.toNanos(PAUSE_MS));
            }
          }
        };
    if (branch.core.setup.background.start(asking) == null || answer.join() == Answer.UNKNOWN) {
      throw doubt;
    }
    if (answer.join() == Answer.ROLLED_BACK) {
      String why = "the connection to %s broke during the commit, which was rolled back";
      throw branch.state.fail(
          BranchErrors.connectionLost(why.formatted(branch.name), doubt.getCause()));
    }
  }

  private static Answer ask(Database source, String ticket) throws SQLException {
    Lease lease = source.borrow(TIMEOUT_MS);
    try {
      Connection connection = lease.connection;
      if (!connection.getAutoCommit()) {
        // Turning auto-commit on would commit whatever is open.
        connection.rollback();
        connection.setAutoCommit(true);
      }
      try (Statement statement = lease.direct().createStatement()) {
        statement.execute(SQL.replace("TICKET", ticket));
        return PostgresBranch.cancelledWaits(statement.getWarnings()) == 0
            ? Answer.COMMITTED
            : Answer.UNKNOWN;
      }
    } catch (SQLException e) {
      if (!PostgresBranch.isRefusal(e)) {
        throw e;
      }
      return ROLLED_BACK.equals(e.getSQLState()) ? Answer.ROLLED_BACK : Answer.UNKNOWN;
    } finally {
      // Inquiries are rare, so the connection is aborted instead of restored.
      lease.cut();
    }
  }
}
