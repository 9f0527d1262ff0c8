package covenant.jta.internal.postgres;

import static java.lang.System.Logger.Level.WARNING;

import covenant.jta.internal.protocol.Directory;
import covenant.jta.internal.protocol.Global;
import covenant.jta.internal.support.Background;
import covenant.jta.internal.support.Firewalls;
import covenant.jta.internal.transaction.Branch;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.atomic.AtomicReference;
import java.util.regex.Pattern;

/**
 * In the round trip that prepares a branch in PostgreSQL, reads what the agent would read before it
 * votes. Without this attestation the agent reads it, so nothing here may fail a transaction.
 */
public final class Attestations {
  /** How long a database is not asked again after it has refused to show the low-water marks. */
  private static final Duration REFUSAL_PAUSE = Duration.ofMinutes(1);

  /**
   * The refusal of the table has one line, and that of the schema also a position. A deferred
   * trigger fails in the prepare, and its errors have a second line.
   */
  private static final Pattern ABOUT_MARKS =
      Pattern.compile(".*\\bmark\\b.*|.*\\bcovenant_agent\\b(?s).*");

  /** When the database last refused to show the low-water marks, by System.nanoTime. */
  private final AtomicReference<Long> refusedAt = new AtomicReference<>();

  /** The word for a list, without the spaces around it. */
  public static String word(long askedMs, String role, String row) {
    return "attest:" + askedMs + "." + Global.tag(role + " " + row);
  }

  /**
   * Prepares a branch, and returns its attestation or null.
   *
   * @param proof the call that inserts the proof, or null if there is none to make
   */
  String prepare(PostgresBranch branch, String proof, String prepare) throws SQLException {
    String role = branch.core.child == null ? roleOf(branch) : null;
    Directory.Entry clock = role == null ? null : branch.core.setup.directory.cached(branch.name);
    if (clock == null) {
      branch.run(proof == null ? prepare : "SELECT " + proof + "; " + prepare);
      return null;
    }
    String text =
        ("SELECT " + server(role) + (proof == null ? "" : ", " + proof) + "; " + prepare + "; ")
            + marks(branch.source.tag, branch.core.whole().log());
    try (Statement statement = Firewalls.beneath(branch.connection()).createStatement()) {
      statement.setEscapeProcessing(false);
      long askedMs = clock.msAt(System.nanoTime());
      List<String> values = PostgresBranch.firstValues(statement, statement.execute(text));
      // A cancelled wait for a standby gives only a warning, in the server's language.
      boolean isWhole = statement.getWarnings() == null && values.size() == 2;
      return isWhole && !values.contains(null)
          ? word(askedMs, role, values.get(1) + " " + values.get(0))
          : null;
    } catch (SQLException e) {
      // If the error came earlier after all, the look finds no branch.
      if (!"42501".equals(e.getSQLState())
          || !ABOUT_MARKS.matcher(String.valueOf(e.getMessage())).matches()
          || !Pgjdbc.canCommit(branch.connection())) {
        throw e;
      }
      noteRefusal(branch.name);
      return null;
    }
  }

  private String roleOf(Branch branch) {
    Long at = refusedAt.get();
    return at != null && System.nanoTime() - at < REFUSAL_PAUSE.toNanos()
        ? null
        : branch.core.setup.directory.attestedRole(branch.name);
  }

  private void noteRefusal(String database) {
    if (refusedAt.getAndSet(System.nanoTime()) == null) {
      Background.LOG.log(
          WARNING,
          "each commit in {0} takes a round trip more; GRANT SELECT ON covenant_agent.mark to the"
              + " application",
          database);
    }
  }

  /** Names the server and the database, if the agent may finish the branch and warnings arrive. */
  private static String server(String role) {
    return ("CASE WHEN pg_has_role('" + role + "'::oid, current_user, CASE WHEN")
        + " current_setting('server_version_num')::int4 < 160000 THEN 'MEMBER' ELSE 'SET' END)"
        + " AND current_setting('client_min_messages') <> 'error'"
        + " THEN concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()), current_database())"
        + " END";
  }

  /** Reads the low-water marks. This follows the prepare, so a missing right fails no branch. */
  private static String marks(String tag, String log) {
    return "SELECT concat_ws(' ', incarnation, bits, log_position, low_counter, low_seq)"
        + (" FROM covenant_agent.mark WHERE tag = '" + tag + "' AND log = '" + log + "'");
  }
}
