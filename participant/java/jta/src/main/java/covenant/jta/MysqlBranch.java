package covenant.jta;

import static java.lang.System.Logger.Level.DEBUG;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.SQLTimeoutException;
import java.sql.SQLWarning;
import java.sql.Statement;
import java.util.Collections;
import java.util.HexFormat;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.regex.Pattern;

/**
 * An XA transaction in MySQL or MariaDB. There a failed statement undoes only itself, and the
 * branch could be prepared with half its work. So the errors of the application count, except those
 * that frameworks catch on purpose. In test mode it is an ordinary transaction.
 */
final class MysqlBranch extends Branch {
  private static final int DUPLICATE = 1062;
  private static final int NOT_ROLLED_BACK = 1196;
  private static final int DEADLOCK = 1213;
  private static final int INTERRUPTED = 1317;
  private static final int NO_SUCH_XID = 1397;
  private static final int WRONG_XA_STATE = 1399;
  private static final Set<Integer> CONFLICTS =
      Set.of(1020, 1205, DEADLOCK, 1613, 1614, 3101, 3572);
  private static final Set<Integer> ROLLED_BACK = Set.of(1020, DEADLOCK, 1613, 1614, 3101);
  private static final Set<Integer> NO_TABLE = Set.of(1046, 1146);
  private static final Set<Integer> DENIED = Set.of(1044, 1142, 1143);
  private static final Set<Integer> IN_TRANSACTION = Set.of(WRONG_XA_STATE, 1400, 1568);
  private static final Set<Integer> DUPLICATES = Set.of(1022, DUPLICATE, 1586);
  private static final Set<Integer> TIMED_OUT = Set.of(1969, 3024);
  private static final Set<Integer> KILLED = Set.of(1053, 1927, 4031);
  private static final int IN_READ_ONLY_TRANSACTION = 1792;
  private static final Set<String> READS =
      Set.of("SELECT", "SHOW", "DESCRIBE", "DESC", "EXPLAIN", "RELEASE");
  private static final Set<String> WRITES = Set.of("INSERT", "UPDATE", "REPLACE", "DELETE");
  private static final Pattern SHARE = Pattern.compile("share", Pattern.CASE_INSENSITIVE);

  private final boolean isMariadb;
  private boolean isActive;
  private boolean hasSavedTimeouts;
  private boolean hasHadSavepoint;

  /** The values of xa_id in this branch's rows of covenant_session. */
  private final Set<String> sessionRows = new LinkedHashSet<>();

  MysqlBranch(Core core, CovenantDataSource source, Lease lease, boolean isMariadb) {
    super(core, source, lease);
    this.isMariadb = isMariadb;
  }

  @Override
  boolean needsXaIdToOpen() {
    return !state.isTest;
  }

  /** These servers refuse SET TRANSACTION once XA START has begun one. */
  @Override
  boolean mustPrecedeOpening(String sql) {
    SqlText text = new SqlText(sql, SqlText.Dialect.MYSQL);
    return "SET".equals(text.token())
        && "TRANSACTION".equals(text.token())
        && !text.tokens().contains(";");
  }

  @Override
  void open() throws SQLException {
    try {
      applyIsolation();
      if (isReadOnly) {
        run("SET TRANSACTION READ ONLY");
      }
      if (state.isTest) {
        turnAutoCommitOff();
      } else {
        run("XA START " + xaId().forMysql());
        isActive = true;
      }
    } catch (SQLException e) {
      if (IN_TRANSACTION.contains(e.getErrorCode())) {
        throw inTransactionAlready(e);
      }
      throw e;
    }
    isOpen = true;
  }

  @Override
  boolean sendAnnouncement() throws SQLException {
    try {
      lowerTimeouts(state.hasLockTimeout());
      if (state.isCoordinated() && !isReadOnly) {
        // The agent reads this uncommitted row to learn whose session waits for a lock.
        run("INSERT IGNORE INTO covenant_session VALUES (CONNECTION_ID(), '" + xaId() + "')");
        sessionRows.add(xaId().toString());
      }
    } catch (SQLException e) {
      if (e.getErrorCode() == IN_READ_ONLY_TRANSACTION) {
        // The pool or a statement has declared it.
        isReadOnly = true;
      } else if (e.getErrorCode() == 0 && !isBroken(e) && isStreaming()) {
        return false;
      } else {
        throw e;
      }
    }
    return true;
  }

  /**
   * In MySQL, a rollback that undoes the announcement's row leaves a lock on the gap around it. Two
   * rows that are older than every savepoint keep the rows of other sessions out of that gap.
   */
  @Override
  void beforeSavepoint() {
    super.beforeSavepoint();
    if (hasHadSavepoint || isMariadb || isReadOnly || state.isTest || !sessionRows.isEmpty()) {
      return;
    }
    hasHadSavepoint = true;
    try {
      if (!core.whole().log().equals(Global.NO_LOG)) {
        List<String> fence = xaId().fence();
        String rows = "(CONNECTION_ID(), '%s'), (CONNECTION_ID(), '%s')".formatted(fence.toArray());
        run("INSERT INTO covenant_session VALUES " + rows);
        sessionRows.addAll(fence);
      }
    } catch (SQLException e) {
      // A single-database transaction needs neither the table nor the right to write.
      if (isBroken(e) || isConflict(e)) {
        throw explain(e);
      }
    }
  }

  /** It names only rows that exist, one at a time, because any other search would lock a gap. */
  private void deleteSessionRows() throws SQLException {
    for (String row : sessionRows) {
      run(
          "DELETE s FROM covenant_session AS s FORCE INDEX (PRIMARY)"
              + (" WHERE connection_id = CONNECTION_ID() AND xa_id = '" + row + "'"));
    }
    sessionRows.clear();
  }

  private void lowerTimeouts(boolean limitsLocks) throws SQLException {
    // These servers have no other timeout that would end a waiting statement at the deadline.
    long lockMs = Math.min(limitsLocks ? state.lockTimeoutMs() : Long.MAX_VALUE, state.leftMs());
    String saving =
        "@covenant_lock = @@session.innodb_lock_wait_timeout,"
            + " @covenant_metadata = @@session.lock_wait_timeout,"
            + " @covenant_wait = @@session.wait_timeout, ";
    run(
        ("SET " + (hasSavedTimeouts ? "" : saving))
            + (atMost("innodb_lock_wait_timeout", lockMs) + ", ")
            + atMost("lock_wait_timeout", lockMs)
            + (state.hasDeadline() ? ", " + atMost("wait_timeout", state.leftMs()) : ""));
    hasSavedTimeouts = true;
  }

  private static String atMost(String setting, long ms) {
    long seconds = (ms + 999) / 1000;
    return "SESSION "
        + setting
        + " = CAST(LEAST(@@session."
        + setting
        + ", "
        + seconds
        + ") AS UNSIGNED)";
  }

  private void restoreTimeouts() throws SQLException {
    if (hasSavedTimeouts) {
      run(
          "SET SESSION innodb_lock_wait_timeout = @covenant_lock,"
              + " lock_wait_timeout = @covenant_metadata, wait_timeout = @covenant_wait");
      hasSavedTimeouts = false;
    }
  }

  @Override
  boolean isStreaming() throws SQLException {
    return lastUsed instanceof Statement last && !last.isClosed() && last.getFetchSize() != 0;
  }

  /** Runs an INSERT or a SELECT that finds its row only in the database with this identity. */
  private void runMatching(String sql, String expected) throws SQLException {
    String matches = " WHERE LEFT(SHA2(CONCAT(seed, DATABASE()), 256), 32) = '" + expected + "'";
    try (Statement statement = lease.direct().createStatement()) {
      boolean hasRows =
          statement.execute(sql + " FROM covenant_identity" + (expected == null ? "" : matches));
      if (hasRows ? !statement.getResultSet().next() : statement.getUpdateCount() != 1) {
        throw wrongDatabase(null);
      }
    }
  }

  private String select(String sql) throws SQLException {
    try (Statement statement = lease.direct().createStatement();
        ResultSet row = statement.executeQuery(sql)) {
      row.next();
      return row.getString(1);
    }
  }

  @Override
  String claim(String key, String expected) throws SQLException {
    if (state.hasLockTimeout()) {
      return insertKey(key, expected);
    }
    lowerTimeouts(true);
    String earlier = insertKey(key, expected);
    restoreTimeouts();
    if (state.hasDeadline()) {
      lowerTimeouts(state.hasLockTimeout());
    }
    return earlier;
  }

  private String insertKey(String key, String expected) throws SQLException {
    String text = "X'" + HexFormat.of().formatHex(key.getBytes(UTF_8)) + "'";
    try {
      runMatching(
          "INSERT INTO covenant_key (`key`, transaction_id) SELECT "
              + text
              + ", '"
              + state.id
              + "'",
          expected);
      return null;
    } catch (SQLException e) {
      if (e.getErrorCode() != DUPLICATE) {
        throw e;
      }
    }
    // The failed INSERT holds a shared lock on the row, so it is still there.
    return select(
        "SELECT transaction_id FROM covenant_key WHERE `key` = " + text + " LOCK IN SHARE MODE");
  }

  /** A partial effect matters more than a failed statement, so it is looked for first. */
  private void check() throws SQLException {
    try {
      checkTables();
    } catch (SQLException e) {
      checkStatements();
      throw e;
    }
    checkStatements();
  }

  private void end() throws SQLException {
    run("XA END " + xaId().forMysql());
    isActive = false;
  }

  private void checkTables() throws SQLException {
    deleteSessionRows();
    try (Statement statement = lease.direct().createStatement()) {
      statement.execute("SAVEPOINT covenant");
      statement.execute("ROLLBACK TO covenant");
      noteTablesWithoutRollback(statement);
    }
    state.checkUnfailed();
  }

  private void noteTablesWithoutRollback(Statement rollback) throws SQLException {
    for (SQLWarning one = rollback.getWarnings(); one != null; one = one.getNextWarning()) {
      if (one.getErrorCode() == NOT_ROLLED_BACK && state.partialEffect == null) {
        String why =
            "the transaction changed a table in %s that has no transactions, such as one of"
                + " MyISAM. That change has taken effect, and nothing else has; use InnoDB";
        state.failPartly("NOT_TRANSACTIONAL", why.formatted(name), null);
      }
    }
  }

  @Override
  void prepare(boolean always) throws SQLException {
    check();
    XaId xaId = xaId();
    if (isReadOnly && !always) {
      // The server has refused every write, and would refuse the proof too.
      runMatching("SELECT 1", identity);
      end();
      return;
    }
    runMatching(
        "INSERT INTO covenant_proof SELECT " + xaId.deadline() + ", '" + xaId + "'", identity);
    end();
    mayBePrepared = true;
    run(
        (isMariadb ? "SET STATEMENT pseudo_slave_mode = 1 FOR " : "")
            + "XA PREPARE "
            + xaId.forMysql());
    // JDBC does not show the status flags of the server's answer.
    String isAttached = isMariadb ? "@@in_transaction" : "NOT @@xa_detach_on_prepare";
    if (!select("SELECT " + isAttached).equals("0")) {
      String why =
          "%s keeps a prepared transaction attached to its session, so a commit could be lost; use"
              + " MariaDB 10.11 or later, or MySQL 8.0.30 or later with xa_detach_on_prepare = ON";
      throw new TransactionAbortedException("NOT_DETACHED", why.formatted(name));
    }
    isOpen = false;
  }

  @Override
  void commitAlone() throws SQLException, UnknownOutcomeException {
    if (state.isCoordinated()) {
      check();
    }
    deleteSessionRows();
    if (isActive) {
      end();
    }
    try {
      commitOpen();
    } catch (SQLException e) {
      if (isConflict(e)) {
        throw e;
      }
      throw unconfirmed(e);
    } catch (RuntimeException e) {
      throw unconfirmed(e);
    }
  }

  @Override
  void commitOpen() throws SQLException {
    run(state.isTest ? "COMMIT" : "XA COMMIT " + xaId().forMysql() + " ONE PHASE");
    isOpen = false;
  }

  @Override
  void rollBackOpen() throws SQLException {
    if (isActive) {
      try {
        end();
      } catch (SQLException e) {
        Background.LOG.log(DEBUG, "XA END fails after a deadlock, and XA ROLLBACK still works", e);
      }
    }
    try (Statement statement = lease.direct().createStatement()) {
      statement.execute(state.isTest ? "ROLLBACK" : "XA ROLLBACK " + xaId().forMysql());
      mayBePrepared = false;
      if (state.isGlobal) {
        noteTablesWithoutRollback(statement);
      }
    }
  }

  @Override
  void rollBackPrepared(Connection connection) throws SQLException {
    try {
      run(connection, "XA ROLLBACK " + xaId().forMysql());
    } catch (SQLException e) {
      if (e.getErrorCode() != NO_SUCH_XID) {
        throw e;
      }
    }
  }

  @Override
  void restore() throws SQLException {
    restoreTimeouts();
    super.restore();
  }

  @Override
  boolean isBroken(SQLException error) {
    return sqlState(error).matches("08...|25S..") || KILLED.contains(error.getErrorCode());
  }

  @Override
  boolean isConflict(SQLException error) {
    return CONFLICTS.contains(error.getErrorCode());
  }

  @Override
  boolean isCancelled(SQLException error) {
    return error.getErrorCode() == INTERRUPTED || TIMED_OUT.contains(error.getErrorCode());
  }

  @Override
  AbortedException meaning(SQLException error) {
    if (NO_TABLE.contains(error.getErrorCode())) {
      return wrongDatabase(error);
    }
    return DENIED.contains(error.getErrorCode()) ? notAllowed(error) : null;
  }

  @Override
  void checkText(String sql) {
    // Otherwise the server itself refuses whatever would end the XA transaction.
    if (state.isTest) {
      refuseCommitOrRollback(new SqlText(sql, SqlText.Dialect.MYSQL));
    }
    if (core.child != null
        && SHARE.matcher(sql).find()
        && takesSharedLock(sql)
        && freesSharedLocks()) {
      String why =
          "%s would free this shared lock before the caller's transaction ends, so the statement"
              + " was not sent; use FOR UPDATE, in a transaction that is not read-only";
      throw state.fail("SHARED_LOCK", why.formatted(name));
    }
  }

  private static boolean takesSharedLock(String sql) {
    List<String> words = new SqlText(sql, SqlText.Dialect.MYSQL).tokens();
    return Collections.indexOfSubList(words, List.of("LOCK", "IN", "SHARE", "MODE")) >= 0
        || Collections.indexOfSubList(words, List.of("FOR", "SHARE")) >= 0;
  }

  /** A read-only branch cannot be prepared, so a called service rolls it back. */
  private boolean freesSharedLocks() {
    try {
      return isReadOnly
          || (isMariadb
              && connection().getTransactionIsolation() != Connection.TRANSACTION_SERIALIZABLE);
    } catch (SQLException e) {
      throw explain(e);
    }
  }

  /** Whether an error is one that frameworks catch on purpose, and that has lost no other work. */
  private boolean isHarmless(SQLException error, Guard.Kind call, String text) {
    if (text == null
        || call == Guard.Kind.BATCH
        || isConflict(error)
        || isCancelled(error)
        || error instanceof SQLTimeoutException) {
      return false;
    }
    List<String> words = new SqlText(text, SqlText.Dialect.MYSQL).tokens();
    String first = words.stream().filter(word -> !word.equals("(")).findFirst().orElse("");
    if (words.contains(";")) {
      return false;
    }
    // A procedure that fails keeps the work of its earlier statements, so CALL is not here.
    return READS.contains(first)
        || (first.equals("WITH") && Collections.disjoint(words, WRITES))
        || (WRITES.contains(first) && DUPLICATES.contains(error.getErrorCode()));
  }

  @Override
  void failed(Throwable error, Guard.Kind call, String text) {
    SQLException sql = error instanceof SQLException one ? one : new SQLException();
    // Any call may read from the server. But an error without a number is the driver's own, and
    // after a call such as getInt it has lost no work.
    if ((call.isStatement() || sql.getErrorCode() > 0) && !isHarmless(sql, call, text)) {
      savepoints.failed(error);
    }
    if (ROLLED_BACK.contains(sql.getErrorCode())) {
      // The server has undone the whole transaction, and its savepoints with it.
      state.fail(swallowed(error));
    } else if (sql.getErrorCode() == WRONG_XA_STATE) {
      String why =
          "%s refused a statement that commits by itself, such as DDL or COMMIT; run it outside the"
              + " transaction";
      throw state.fail(
          new TransactionAbortedException("ENDED_BY_APPLICATION", why.formatted(name), error));
    } else if (isBroken(sql)) {
      // A driver that reconnects would run the next statement outside the branch.
      String why = "the connection to " + name + " broke, and the branch with it";
      state.fail(state.isLate() ? state.tooLate(error) : connectionLost(why, error));
    }
  }

  @Override
  boolean allowsUnwrap() {
    return false;
  }
}
