package covenant.jta.internal.mysql;

import static java.lang.System.Logger.Level.DEBUG;

import covenant.jta.AbortedException;
import covenant.jta.TransactionAbortedException;
import covenant.jta.UnknownOutcomeException;
import covenant.jta.internal.protocol.Global;
import covenant.jta.internal.protocol.XaId;
import covenant.jta.internal.support.Background;
import covenant.jta.internal.support.Lease;
import covenant.jta.internal.text.CallKind;
import covenant.jta.internal.text.ImplicitCommits;
import covenant.jta.internal.text.SqlText;
import covenant.jta.internal.transaction.Branch;
import covenant.jta.internal.transaction.BranchErrors;
import covenant.jta.internal.transaction.Core;
import covenant.jta.internal.transaction.Database;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.atomic.AtomicReference;

/**
 * An XA transaction in MySQL or MariaDB. There a failed statement undoes only itself, and the
 * branch could be prepared with half its work. So a failed statement keeps a global transaction
 * from committing, unless frameworks cause that error on purpose. The branch is an ordinary
 * transaction in test mode, and after a statement that XA does not allow.
 */
public final class MysqlBranch extends Branch {
  private static final String GRANTS =
      "GRANT SELECT ON covenant_identity TO app; GRANT INSERT ON covenant_proof TO app;"
          + " GRANT SELECT, INSERT ON covenant_key TO app;"
          + " GRANT SELECT, INSERT, DELETE ON covenant_session TO app";

  /** Where the agent's tables were found. The branches of one database share it. */
  final AtomicReference<MysqlHome> home;

  private final boolean isMariadb;
  private final MysqlTimeouts timeouts = new MysqlTimeouts(this);
  private final LastingChanges lastingChanges = new LastingChanges(this);
  private final MysqlSessionRows sessionRows;

  /** XA START has run, and XA END has not. */
  private boolean isActive;

  private boolean isXa;
  private boolean hasMadeSessionReadOnly;
  private long executions;
  private boolean hasHadSavepoint;

  public MysqlBranch(
      Core core, Database source, Lease lease, boolean isMariadb, AtomicReference<MysqlHome> home) {
    super(core, source, lease);
    this.home = home;
    this.isMariadb = isMariadb;
    this.sessionRows = new MysqlSessionRows(this, isMariadb);
    this.isXa = !state.isTest;
  }

  @Override
  public boolean needsXaIdToOpen() {
    return !state.isTest;
  }

  /** These servers refuse SET TRANSACTION once XA START has begun one. */
  @Override
  public boolean mustPrecedeOpening(String sql) {
    SqlText text = new SqlText(sql, SqlText.Dialect.MYSQL);
    return "SET".equals(text.token())
        && "TRANSACTION".equals(text.token())
        && !text.tokens().contains(";");
  }

  @Override
  public void open() throws SQLException {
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
      if (MysqlErrors.IN_TRANSACTION.contains(e.getErrorCode())) {
        throw errors.inTransactionAlready(e);
      }
      throw e;
    }
    isOpen = true;
  }

  @Override
  public boolean sendAnnouncement() throws SQLException {
    try {
      String lowering = timeouts.lowering(state.hasLockTimeout());
      if (state.isCoordinated() && !isReadOnly) {
        sessionRows.insertAfter(lowering);
        // The server has taken a write, so nobody has declared the branch read-only.
        isWritable = true;
      } else {
        run(lowering);
      }
    } catch (SQLException e) {
      if (e.getErrorCode() == MysqlErrors.IN_READ_ONLY_TRANSACTION) {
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
  public void beforeSavepoint() {
    super.beforeSavepoint();
    if (hasHadSavepoint || isMariadb || isReadOnly || !isXa || !sessionRows.isEmpty()) {
      return;
    }
    hasHadSavepoint = true;
    try {
      if (!core.whole().log().equals(Global.NO_LOG)) {
        sessionRows.insertFence();
      }
    } catch (SQLException e) {
      // A single-database transaction needs neither the table nor the right to write.
      if (isBroken(e) || isConflict(e)) {
        throw errors.explain(e);
      }
    }
  }

  @Override
  public boolean isStreaming() throws SQLException {
    return lastUsed instanceof Statement last && !last.isClosed() && last.getFetchSize() != 0;
  }

  String select(String sql) throws SQLException {
    try (Statement statement = lease.direct().createStatement();
        ResultSet row = statement.executeQuery(sql)) {
      row.next();
      return row.getString(1);
    }
  }

  @Override
  public String claim(String key, String expected) throws SQLException {
    return new MysqlKeys(this, timeouts).claim(key, expected);
  }

  /**
   * Throws if a change cannot be rolled back or, failing that, if a statement has failed. Returns
   * whether it has also inserted the proof: the row that shows the agent that the branch committed.
   */
  private boolean check(boolean mayProve) throws SQLException {
    boolean hasProof;
    try {
      hasProof = mayProve && checkTablesWithProof();
      if (!hasProof) {
        checkTables();
      }
    } catch (SQLException e) {
      checkStatements();
      throw e;
    }
    state.checkUnfailed();
    checkStatements();
    return hasProof;
  }

  private void end() throws SQLException {
    run("XA END " + xaId().forMysql());
    isActive = false;
  }

  private void checkTables() throws SQLException {
    if (isMariadb) {
      MysqlHome.run(this, home -> lastingChanges.checkInBlockAfter(sessionRows.deletions(home)));
      sessionRows.forget();
    } else {
      sessionRows.delete();
      lastingChanges.check();
    }
  }

  /**
   * Checks the tables and inserts the proof, in one round trip to MariaDB. Returns false for a
   * warning, a wrong database or a missing right, so that the caller repeats the steps one by one.
   * The check comes first, because a failure of the proof could roll the branch back. The session's
   * row is deleted last, because a second DELETE would lock a gap.
   */
  private boolean checkTablesWithProof() throws SQLException {
    MysqlHome home = this.home.get();
    List<String> statements = new ArrayList<>(LastingChanges.CHECK);
    statements.add(MariadbBlocks.STOP_AT_A_WARNING);
    statements.add(home.matching(home.proof(xaId()), identity));
    statements.add(MariadbBlocks.STOP_UNLESS_ONE_ROW);
    statements.addAll(sessionRows.deletions(home));
    try {
      run(MariadbBlocks.of(statements));
      sessionRows.forget();
      return true;
    } catch (SQLException e) {
      if (e.getErrorCode() == MysqlErrors.SIGNALLED || MysqlHome.isElsewhere(e)) {
        return false;
      }
      throw e;
    }
  }

  @Override
  public void prepare(boolean always) throws SQLException {
    boolean hasProof = check(isMariadb && !isReadOnly);
    XaId xaId = xaId();
    if (isReadOnly && !always) {
      // The server has refused every write, and would refuse the proof too.
      MysqlHome.run(this, home -> home.runMatching(this, "SELECT 1", identity));
      end();
      return;
    }
    lastingChanges.dropTemporaryTables();
    if (!hasProof) {
      MysqlHome.run(this, home -> home.runMatching(this, home.proof(xaId), identity));
    }
    end();
    mayBePrepared = true;
    run(
        (isMariadb ? "SET STATEMENT pseudo_slave_mode = 1 FOR " : "")
            + "XA PREPARE "
            + xaId.forMysql());
    if (isAttached()) {
      String why =
          "%s keeps a prepared transaction attached to its session, so a commit could be lost; use"
              + " MariaDB 10.11 or later, or MySQL 8.0.30 or later with xa_detach_on_prepare = ON";
      throw new TransactionAbortedException("NOT_DETACHED", why.formatted(name));
    }
    isOpen = false;
  }

  /** Whether the prepared branch is still tied to this session. JDBC does not show that flag. */
  private boolean isAttached() throws SQLException {
    String answer =
        isMariadb
            ? timeouts.restoreAndSelect("@@in_transaction")
            : select("SELECT NOT @@xa_detach_on_prepare");
    return !answer.equals("0");
  }

  @Override
  public void commitAlone() throws SQLException, UnknownOutcomeException {
    if (state.isCoordinated()) {
      check(false);
    }
    sessionRows.delete();
    if (isActive) {
      end();
    }
    try {
      commitOpen();
    } catch (SQLException e) {
      if (isConflict(e)) {
        throw e;
      }
      throw errors.unconfirmed(e);
    } catch (RuntimeException e) {
      throw errors.unconfirmed(e);
    }
  }

  /**
   * Leaves XA before a batch or a text of several statements that would commit by itself. A part of
   * those cannot be sent again, so the server's refusal would come too late. A text may stop before
   * that statement, so it must be the branch's first. A batch is sent whole even after an error.
   */
  public void beforeExecution(String sql, boolean batchCommits) {
    executions++;
    if (state.allowsImplicitCommits
        && (batchCommits || (executions == 1 && sql != null && ImplicitCommits.isLaterIn(sql)))) {
      leaveXa(true);
    }
    // Outside XA the server neither refuses a commit nor says that there was one.
    if (state.staysAlone && !isXa && (batchCommits || ImplicitCommits.mayBeIn(sql))) {
      if (state.innermost != state.root) {
        throw errors.refuseEnding("a statement that may commit by itself");
      }
      state.hasCommittedPart = true;
    }
  }

  /** Leaves XA if a statement was refused only because of XA. Returns whether to send it again. */
  public boolean makesWayFor(String sql, SQLException refusal) {
    if (refusal.getErrorCode() == MysqlErrors.NO_TEMPORARY_TABLE_IN_XA && !isMariadb) {
      // The server would not commit here, so there must be no earlier statement.
      return executions == 1
          && !hasHadSavepoint
          && ImplicitCommits.isOneStep(sql)
          && leaveXa(false);
    }
    return refusal.getErrorCode() == MysqlErrors.WRONG_XA_STATE
        && !MysqlErrors.hasRolledBack(refusal)
        && ImplicitCommits.isFirstIn(sql)
        && leaveXa(true);
  }

  /** Commits the work so far, and goes on as an ordinary transaction, if that is allowed. */
  private boolean leaveXa(boolean commitsPart) {
    if (!core.promotion.stayAlone(this)) {
      return false;
    }
    state.hasCommittedPart |= commitsPart;
    if (!isXa) {
      return false;
    }
    try {
      sessionRows.delete();
      end();
      run("XA COMMIT " + xaId().forMysql() + " ONE PHASE");
      isXa = false;
      turnAutoCommitOff();
      // The mode of only the next transaction would end with the first implicit commit.
      String mode = isMariadb ? "@@session.tx_read_only" : "@@session.transaction_read_only";
      if (isReadOnly && select("SELECT " + mode).equals("0")) {
        hasMadeSessionReadOnly = true;
        run("SET SESSION TRANSACTION READ ONLY");
      }
    } catch (SQLException e) {
      throw errors.explain(e);
    }
    return true;
  }

  @Override
  public void commitOpen() throws SQLException {
    run(isXa ? "XA COMMIT " + xaId().forMysql() + " ONE PHASE" : "COMMIT");
    isOpen = false;
  }

  @Override
  public void rollBackOpen() throws SQLException {
    if (isActive) {
      try {
        end();
      } catch (SQLException e) {
        Background.LOG.log(DEBUG, "XA END fails after a deadlock, and XA ROLLBACK still works", e);
      }
    }
    try (Statement statement = lease.direct().createStatement()) {
      statement.execute(isXa ? "XA ROLLBACK " + xaId().forMysql() : "ROLLBACK");
      mayBePrepared = false;
      if (state.isGlobal) {
        lastingChanges.noteAfter(statement);
      }
    }
  }

  @Override
  public void rollBackPrepared(Connection connection) throws SQLException {
    try {
      run(connection, "XA ROLLBACK " + xaId().forMysql());
    } catch (SQLException e) {
      if (e.getErrorCode() != MysqlErrors.NO_SUCH_XID) {
        throw e;
      }
    }
  }

  @Override
  public void restore() throws SQLException {
    timeouts.restore();
    if (hasMadeSessionReadOnly) {
      run("SET SESSION TRANSACTION READ WRITE");
    }
    if (state.staysAlone && !isXa && state.failure() != null) {
      // The application's own UNLOCK TABLES was refused with the rest.
      run("UNLOCK TABLES");
    }
    super.restore();
  }

  @Override
  public boolean isBroken(SQLException error) {
    return sqlState(error).matches("08...|25S..")
        || MysqlErrors.KILLED.contains(error.getErrorCode())
        || (error.getErrorCode() == MysqlErrors.IDLE_TOO_LONG && !isMariadb);
  }

  @Override
  public String codeOf(SQLException error) {
    return String.valueOf(error.getErrorCode());
  }

  @Override
  public boolean isConflict(SQLException error) {
    return MysqlErrors.isConflict(error);
  }

  @Override
  public boolean isCancelled(SQLException error) {
    return MysqlErrors.isCancelled(error);
  }

  @Override
  public AbortedException meaning(SQLException error) {
    if (MysqlErrors.NO_TABLE.contains(error.getErrorCode())) {
      return errors.wrongDatabase(error);
    }
    return MysqlErrors.DENIED.contains(error.getErrorCode())
        ? errors.notAllowed(GRANTS, error)
        : null;
  }

  @Override
  public void checkText(String sql) {
    lastingChanges.keep(sql);
    // The server itself refuses whatever would end an XA transaction.
    if (state.isTest || (!isXa && state.innermost != state.root)) {
      refuseCommitOrRollback(new SqlText(sql, SqlText.Dialect.MYSQL));
    }
    if (core.child != null) {
      SharedLocks.check(this, isMariadb, sql);
    }
  }

  @Override
  public void failed(Throwable error, CallKind call, String text) {
    SQLException sql = error instanceof SQLException one ? one : new SQLException();
    // Any call may read from the server. But an error without a number is the driver's own, and
    // after a call such as getInt it has lost no work.
    if ((call.isStatement() || sql.getErrorCode() > 0)
        && !MysqlErrors.isHarmless(sql, call, text)) {
      savepoints.failed(error);
    }
    if (MysqlErrors.hasRolledBack(sql)) {
      // The server has undone the whole transaction, and its savepoints with it.
      state.fail(errors.swallowed(error));
    } else if (sql.getErrorCode() == MysqlErrors.WRONG_XA_STATE) {
      String why =
          "%s refused a statement that commits by itself, such as DDL or COMMIT; run it outside the"
              + " transaction";
      throw state.fail(
          new TransactionAbortedException("ENDED_BY_APPLICATION", why.formatted(name), error));
    } else if (isBroken(sql)) {
      // A driver that reconnects would run the next statement outside the branch.
      String why = "the connection to " + name + " broke, and the branch with it";
      state.fail(state.isLate() ? state.tooLate(error) : BranchErrors.connectionLost(why, error));
    }
  }

  @Override
  public boolean allowsUnwrap() {
    return false;
  }
}
