package covenant.jta.internal.postgres;

import covenant.jta.AbortedException;
import covenant.jta.TransactionAbortedException;
import covenant.jta.UnknownOutcomeException;
import covenant.jta.internal.protocol.XaId;
import covenant.jta.internal.support.Lease;
import covenant.jta.internal.text.CallKind;
import covenant.jta.internal.text.Endings;
import covenant.jta.internal.text.SqlText;
import covenant.jta.internal.transaction.Branch;
import covenant.jta.internal.transaction.Core;
import covenant.jta.internal.transaction.Database;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.SQLWarning;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;

/**
 * A branch in PostgreSQL. The setting covenant.branch, its open flag, lasts until the transaction
 * ends, so a missing flag shows a COMMIT or ROLLBACK of the application. Its proof is a row that
 * commits with the branch, from which the agent learns that the branch has committed.
 */
public final class PostgresBranch extends Branch {
  private static final String GRANTS =
      "GRANT USAGE ON SCHEMA covenant_agent TO app; GRANT SELECT ON covenant_agent.identity TO app;"
          + " GRANT SELECT, INSERT ON covenant_agent.proof, covenant_agent.key TO app";

  private static final Set<String> CONFLICTS = Set.of("40001", "40P01", "55P03");
  private static final String CANCELLED = "57014";
  private static final String IN_FAILED_TRANSACTION = "25P02";
  private static final String NO_SUCH_OBJECT = "42704";

  /** These statements take the snapshot anyway, so the library may send a SELECT before them. */
  private static final Set<String> QUERIES =
      Set.of("SELECT", "INSERT", "UPDATE", "DELETE", "MERGE", "WITH");

  private static final Set<String> AT_SAVEPOINTS = Set.of("SAVEPOINT", "RELEASE", "ROLLBACK");

  /** No such setting exists. CHECK reads it in order to fail when the open flag is gone. */
  private static final String ENDED = "covenant.ended_by_application";

  private static final String CHECK =
      "SELECT current_setting(CASE WHEN current_setting('covenant.branch', true) = 'open'"
          + (" THEN 'covenant.branch' ELSE '" + ENDED + "' END)");

  /** Replaces the open flag, if it is still set, by the branch's name, which `prove` checks. */
  private static final String NAME =
      "CASE WHEN current_setting('covenant.branch', true) = 'open'"
          + " THEN set_config('covenant.branch', %1$s, true) ELSE %1$s END";

  private static final String PROVE_IF_WRITTEN =
      ("SELECT CASE WHEN covenant_agent.prove(" + NAME.formatted("?") + ", ?, 'if written')")
          + " THEN 'proof' WHEN bool_or(l.mode = 'RowExclusiveLock' AND f.ftrelid IS NOT NULL)"
          + " THEN 'wrote elsewhere' WHEN bool_or(l.locktype = 'advisory'"
          + " OR (l.locktype = 'relation' AND l.mode <> 'AccessShareLock')) THEN 'locks'"
          + " WHEN pg_is_in_recovery() THEN 'standby' ELSE 'nothing' END"
          + " FROM pg_locks l LEFT JOIN pg_foreign_table f ON f.ftrelid = l.relation"
          + " WHERE l.pid = pg_backend_pid() AND pg_current_xact_id_if_assigned() IS NULL";

  private static final String SAVE_LOCK_TIMEOUT =
      "set_config('covenant.lock_timeout', current_setting('lock_timeout'), true)";
  private static final String RESTORE_LOCK_TIMEOUT =
      "set_config('lock_timeout', current_setting('covenant.lock_timeout'), true)";

  /** The wait for a key has a lock timeout even if the rest of the transaction has none. */
  private static final String CLAIM_IF_FREE =
      ("SELECT " + PostgresLimits.lowering("lock_timeout", SAVE_LOCK_TIMEOUT))
          + "; INSERT INTO covenant_agent.key (key, transaction_id) SELECT ?, ?"
          + " FROM covenant_agent.identity WHERE ? IN ('', identity || '')"
          + (" ON CONFLICT DO NOTHING RETURNING " + RESTORE_LOCK_TIMEOUT);

  private static final String CLAIM =
      "SELECT covenant_agent.claim(?, ?,"
          + " coalesce(nullif(?, ''), (SELECT identity FROM covenant_agent.identity)));"
          + (" SELECT " + RESTORE_LOCK_TIMEOUT);

  /** A statement other than about savepoints has run or is about to, so locks may be held. */
  private boolean hasWork;

  /** A query has taken the snapshot or is about to, so the isolation level can no longer change. */
  boolean hasQuery;

  /** What the prepare has read in the agent's place, or null. See {@link Attestations}. */
  public String attestation;

  private SQLException lastError;

  private final Attestations attestations;

  public PostgresBranch(Core core, Database source, Lease lease, Attestations attestations) {
    super(core, source, lease);
    this.attestations = attestations;
  }

  @Override
  public void open() throws SQLException {
    Connection connection = connection();
    try {
      // The driver refuses this inside a transaction, without asking the server.
      connection.setReadOnly(connection.isReadOnly());
    } catch (SQLException e) {
      if ("25001".equals(e.getSQLState())) {
        throw errors.inTransactionAlready(e);
      }
      throw e;
    }
    turnAutoCommitOff();
    isOpen = true;
    if (source.dialect == null) {
      String setting = "standard_conforming_strings";
      String known = Pgjdbc.parameter(connection, setting);
      boolean hasEscapes = "off".equals(known != null ? known : query("SHOW " + setting).get(0));
      source.dialect = hasEscapes ? SqlText.Dialect.ESCAPING : SqlText.Dialect.STANDARD;
    }
    String modes = isolationStatement() + (isReadOnly ? "SET TRANSACTION READ ONLY; " : "");
    if (!modes.isEmpty()) {
      run(modes);
    }
  }

  public static boolean isQuery(String sql) {
    return QUERIES.contains(new SqlText(sql, SqlText.Dialect.STANDARD).firstWord());
  }

  @Override
  public void startFor(String sql) {
    if (!hasQuery) {
      String word = sql == null ? "" : new SqlText(sql, SqlText.Dialect.STANDARD).firstWord();
      hasQuery = QUERIES.contains(word);
      hasWork |= !AT_SAVEPOINTS.contains(word) || sql.contains(";");
    }
    start();
  }

  @Override
  public boolean hasWork() {
    return hasWork;
  }

  @Override
  public boolean sendAnnouncement() throws SQLException {
    if (!hasWork) {
      return false;
    }
    try {
      if (hasQuery) {
        new PostgresLimits(this).select();
      } else {
        new PostgresLimits(this).setWithoutSnapshot();
      }
    } catch (SQLException e) {
      if (IN_FAILED_TRANSACTION.equals(e.getSQLState())) {
        return false;
      }
      throw e;
    }
    return true;
  }

  @Override
  public void checkLateOpenFlag() {
    try {
      // Unlike CHECK, this takes no snapshot.
      if (isUnwrapped
          && told.hasLateOpenFlag()
          && !query("SHOW covenant.branch").contains("open")) {
        throw endedByApplication("", null);
      }
    } catch (SQLException e) {
      if (NO_SUCH_OBJECT.equals(e.getSQLState())) {
        throw endedByApplication("", e);
      } else if (!IN_FAILED_TRANSACTION.equals(e.getSQLState())) {
        throw errors.explain(e);
      }
    }
  }

  /** During a COPY on the driver's own connection, another statement would wait for its end. */
  @Override
  public boolean isStreaming() {
    return lastUsed instanceof Connection;
  }

  private String isolationStatement() {
    return switch (isolation) {
      case DEFAULT_ISOLATION -> "";
      case Connection.TRANSACTION_SERIALIZABLE -> "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; ";
      case Connection.TRANSACTION_REPEATABLE_READ ->
          "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; ";
      default -> "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; ";
    };
  }

  /** Runs a text, and returns the first value of each statement that has columns, or null. */
  List<String> query(String sql, String... values) throws SQLException {
    if (values.length == 0) {
      // A text with an id or a time in it would only fill the driver's cache.
      try (Statement statement = lease.direct().createStatement()) {
        return firstValues(statement, statement.execute(sql));
      }
    }
    try (PreparedStatement statement = lease.direct().prepareStatement(sql)) {
      for (int i = 0; i < values.length; i++) {
        statement.setString(i + 1, values[i]);
      }
      return firstValues(statement, statement.execute());
    }
  }

  static List<String> firstValues(Statement statement, boolean beginsWithRows) throws SQLException {
    List<String> values = new ArrayList<>();
    for (boolean hasRows = beginsWithRows;
        hasRows || statement.getUpdateCount() >= 0;
        hasRows = statement.getMoreResults()) {
      if (hasRows) {
        ResultSet row = statement.getResultSet();
        values.add(row.next() ? row.getString(1) : null);
      }
    }
    return values;
  }

  @Override
  public String claim(String key, String expected) throws SQLException {
    hasWritten = true;
    String wait = state.lockTimeoutMs() + "ms";
    String identity = expected == null ? "" : expected;
    boolean wasFree = query(CLAIM_IF_FREE, wait, wait, key, state.id, identity).get(1) != null;
    return wasFree ? null : query(CLAIM, key, state.id, identity).get(0);
  }

  void beforeProof() {
    checkStatements();
    // The proof needs the open flag, which a branch without a statement lacks.
    hasWork = true;
    hasQuery = true;
    announce();
  }

  @Override
  public void prepare(boolean always) throws SQLException {
    beforeProof();
    XaId xaId = xaId();
    String id = xaId.toString();
    String prepare = "PREPARE TRANSACTION '" + xaId.forPostgres() + "'";
    String prove =
        ("covenant_agent.prove(" + NAME.replace("%1$s", "'" + id + "'"))
            + (", '" + identity + "', 'always')");
    if (always || hasWritten) {
      prepareBy(prove, prepare);
      return;
    }
    String holdings = query(PROVE_IF_WRITTEN, id, id, identity).get(0);
    boolean isCalled = core.child != null;
    if (holdings.equals("proof")) {
      prepareIfRoom(null, prepare);
    } else if (holdings.equals("wrote elsewhere") || (isCalled && holdings.equals("locks"))) {
      prepareIfRoom(prove, prepare);
    } else if (isCalled && holdings.equals("nothing")) {
      // Only PREPARE shows a waiting notification, which the rollback would lose.
      prepareBy(null, prepare);
      undoPrepared(connection());
    }
  }

  /** Prepares a branch that seemed to have only read, unless that makes too many databases. */
  private void prepareIfRoom(String prove, String prepare) throws SQLException {
    mustBeListed = true;
    // The branch's name has replaced the open flag, so a rollback must not look for the flag.
    mayBePrepared = true;
    core.checkWidth();
    prepareBy(prove, prepare);
  }

  private void prepareBy(String prove, String prepare) throws SQLException {
    mayBePrepared = true;
    attestation = attestations.prepare(this, prove, prepare);
    isOpen = false;
  }

  @Override
  public void commitAlone() throws SQLException, UnknownOutcomeException {
    checkStatements();
    if (isUnwrapped && told.hasOpenFlag()) {
      query(CHECK);
    } else if (!Pgjdbc.canCommit(connection())) {
      // After a failed statement, COMMIT would roll back without an error.
      run("SELECT 1");
    }
    int before = cancelledWaits(connection().getWarnings());
    boolean isReplicated;
    try {
      connection().commit();
      isReplicated = cancelledWaits(connection().getWarnings()) == before;
    } catch (SQLException e) {
      if (lease.isOver() || connection().isClosed() || !isRefusal(e)) {
        throw errors.unconfirmed(e);
      }
      throw e;
    } catch (RuntimeException e) {
      throw errors.unconfirmed(e);
    }
    isOpen = false;
    if (!isReplicated) {
      String why = name + " has committed, but its wait for a synchronous standby was cancelled";
      throw new UnknownOutcomeException("NOT_REPLICATED", state.id, why, null);
    }
  }

  static int cancelledWaits(SQLWarning first) {
    int count = 0;
    for (SQLWarning one = first; one != null; one = one.getNextWarning()) {
      count += Pgjdbc.mayBeCancelledWait(one) ? 1 : 0;
    }
    return count;
  }

  /** Whether the server surely refused. A fatal error or a pooler's may follow a commit. */
  static boolean isRefusal(SQLException error) {
    return sqlState(error).matches("(?!08|57P|58|XX|99).{5}");
  }

  @Override
  public void rollBackOpen() throws SQLException {
    try {
      if (isUnwrapped && told.hasOpenFlag() && state.partialEffect == null && !mayBePrepared) {
        query(CHECK);
      }
    } catch (SQLException e) {
      // If the application has committed, this records the partial effect.
      meaning(e);
    }
    super.rollBackOpen();
  }

  @Override
  public void rollBackPrepared(Connection connection) throws SQLException {
    try {
      run(connection, "ROLLBACK PREPARED '" + xaId().forPostgres() + "'");
    } catch (SQLException e) {
      if (!NO_SUCH_OBJECT.equals(e.getSQLState())) {
        throw e;
      }
    }
  }

  @Override
  public boolean mayWrite() {
    return !isReadOnly;
  }

  @Override
  public boolean isConflict(SQLException error) {
    return CONFLICTS.contains(sqlState(error));
  }

  @Override
  public boolean isCancelled(SQLException error) {
    return CANCELLED.equals(error.getSQLState());
  }

  @Override
  public AbortedException meaning(SQLException error) {
    String said = " (" + error.getMessage() + "); ";
    String cannotPrepare = name + " cannot prepare" + said;
    return switch (sqlState(error)) {
      case IN_FAILED_TRANSACTION -> errors.swallowed(lastError);
      case "CV001", "3F000" -> errors.wrongDatabase(error);
      case "42P01" -> said.contains("covenant_agent") ? errors.wrongDatabase(error) : null;
      case "42501" -> errors.notAllowed(GRANTS, error);
      case NO_SUCH_OBJECT -> said.contains(ENDED) ? endedByApplication("", error) : null;
      case "CV002" -> endedByApplication("", error);
      // After a commit the driver begins a new transaction, which lacks the child's savepoint.
      case "25P01", "3B001" ->
          endedByApplication(", or ended an older savepoint inside a child", error);
      case "55000" ->
          new TransactionAbortedException(
              "PREPARE_DISABLED",
              cannotPrepare + "set max_prepared_transactions above 0, and restart it",
              error);
      case "53200" ->
          new TransactionAbortedException(
              "TOO_MANY_PREPARED",
              cannotPrepare
                  + "raise max_prepared_transactions, or look for old ones with `covenant in-doubt`",
              error);
      default -> null;
    };
  }

  private AbortedException endedByApplication(String otherCause, SQLException error) {
    String why =
        "the application ran COMMIT or ROLLBACK in %s%s, so a part of its work may have taken"
            + " effect there; remove that statement";
    return state.failPartly("ENDED_BY_APPLICATION", why.formatted(name, otherCause), error);
  }

  @Override
  public void checkText(String sql) {
    String keyword = Endings.in(new SqlText(sql, source.dialect));
    if (keyword != null) {
      throw errors.refuseEnding(keyword);
    }
  }

  @Override
  public void failed(Throwable error, CallKind call, String text) {
    if (error instanceof SQLException sql && !IN_FAILED_TRANSACTION.equals(sql.getSQLState())) {
      lastError = sql;
    }
    // The server goes on after a failure in the driver, and with pgjdbc's autosave after any.
    if (call.isStatement()) {
      savepoints.failed(error);
    }
  }

  @Override
  public boolean allowsUnwrap() {
    return true;
  }
}
