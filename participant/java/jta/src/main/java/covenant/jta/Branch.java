package covenant.jta;

import static java.lang.System.Logger.Level.DEBUG;
import static java.lang.System.Logger.Level.WARNING;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.locks.ReentrantLock;

/** One database transaction on one borrowed connection. */
abstract sealed class Branch permits PostgresBranch, MysqlBranch, PlainBranch {
  /** How long a rollback may take. The database's agent later rolls back what stays prepared. */
  static final long CLEAN_UP_MS = 5_000;

  static final int DEFAULT_ISOLATION = -1;

  /** How long a statement may go on after the deadline, before its connection is cut. */
  private static final long GRACE_MS = 1_000;

  final Core core;
  final State state;
  final CovenantDataSource source;
  final String name;

  /** The branch's part of its XA id. It is null until needed: one database alone may need none. */
  private String number;

  /** The identity of the agent's database. It is null until the transaction is global. */
  volatile String identity;

  /** Held during each call of the application, so that only one thread uses the session. */
  final ReentrantLock use = new ReentrantLock();

  final Savepoints savepoints = new Savepoints();
  final Set<Statement> statements = Collections.newSetFromMap(new IdentityHashMap<>(4));

  final Lease lease;
  int isolation = DEFAULT_ISOLATION;
  boolean isReadOnly;

  /** Opening has begun. That waits for the first statement, so the isolation level can be set. */
  boolean isStarted;

  /** The server may have a transaction that is neither prepared nor finished. */
  boolean isOpen;

  /** The application has got one of the driver's own objects, whose calls no guard sees. */
  boolean isUnwrapped;

  /** A write has been seen. False does not prove that the branch has only read. */
  boolean hasWritten;

  boolean mayBePrepared;

  /** A commit would prepare this branch and name it to the coordinator, even without a write. */
  volatile boolean mustBeListed;

  /** This is a MySQL or MariaDB branch that may write, so it is prepared even without a write. */
  volatile boolean isWritable;

  /** How many nested transactions have their savepoints here. */
  private int depth;

  final Told told = new Told(this);
  final Sharing sharing;

  private boolean wasAutoCommit;
  private int isolationBefore = DEFAULT_ISOLATION;

  /** The statement that the application executed last, or the driver's object that it unwrapped. */
  Object lastUsed;

  Branch(Core core, CovenantDataSource source, Lease lease) {
    this.core = core;
    this.state = core.state;
    this.source = source;
    this.name = source.name();
    this.lease = lease;
    this.sharing = new Sharing(this, source.settings);
  }

  /** Throws if this kind of database cannot take part in a global transaction. */
  void checkSupported() {}

  boolean needsXaIdToOpen() {
    return false;
  }

  /** Whether a statement of the application must run before the branch opens. */
  boolean mustPrecedeOpening(String sql) {
    return false;
  }

  /** Whether the driver may still be transferring rows, and so can take no statement of ours. */
  boolean isStreaming() throws SQLException {
    return false;
  }

  /** False only if the branch is known to hold no lock, and not to be about to take one. */
  boolean hasWork() {
    return true;
  }

  /** Runs before each statement of the application. */
  void used() {}

  /** Runs before a call that may set a savepoint. */
  void beforeSavepoint() {
    checkLateOpenFlag();
    told.beforeSavepoint();
  }

  /** Throws if the transaction has ended unseen, which setting the open flag again would hide. */
  void checkLateOpenFlag() {}

  /** Sends what {@link Told} describes. Returns false if that must be tried again later. */
  abstract boolean sendAnnouncement() throws SQLException;

  /** Starts the database transaction. */
  abstract void open() throws SQLException;

  /**
   * Inserts the key and returns null, or returns the id of the transaction that used it.
   *
   * @param expected the identity of the agent's database, or null if it is not known
   */
  abstract String claim(String key, String expected) throws SQLException;

  /**
   * Prepares the branch. Unless {@code always}, one that only read may stay open instead. The root
   * then ends it after the decision, and a called service rolls it back.
   */
  abstract void prepare(boolean always) throws SQLException;

  /** Commits in one phase. It throws an SQLException only if the server surely did not commit. */
  abstract void commitAlone() throws SQLException, UnknownOutcomeException;

  /** Commits the open database transaction, without checking for failed statements. */
  void commitOpen() throws SQLException {
    connection().commit();
    isOpen = false;
  }

  void rollBackOpen() throws SQLException {
    connection().rollback();
  }

  /** Rolls back the prepared branch, if it exists, on any connection in auto-commit mode. */
  abstract void rollBackPrepared(Connection connection) throws SQLException;

  /** Restores the session's settings, outside any transaction. */
  void restore() throws SQLException {
    if (wasAutoCommit) {
      connection().setAutoCommit(true);
    }
    if (isolationBefore != DEFAULT_ISOLATION) {
      connection().setTransactionIsolation(isolationBefore);
    }
  }

  abstract boolean isConflict(SQLException error);

  abstract boolean isCancelled(SQLException error);

  /** Translates the failure of a statement of the library, or returns null if it is not special. */
  abstract AbortedException meaning(SQLException error);

  /** Throws if a text would end the database transaction, and the server would not refuse it. */
  abstract void checkText(String sql);

  /**
   * Learns from a call of the application that failed. It may throw a clearer error.
   *
   * @param sql the text that the call belongs to, or null
   */
  abstract void failed(Throwable error, Guard.Kind call, String sql);

  /** Whether the branch stays safe if the application gets the driver's own objects. */
  abstract boolean allowsUnwrap();

  Connection connection() {
    return lease.connection;
  }

  synchronized String number() {
    if (number == null) {
      number = core.newNumber();
    }
    return number;
  }

  XaId xaId() {
    return core.whole().xaId(source.tag, number());
  }

  void followDeadline() {
    lease.cutAfter(state.until, GRACE_MS);
  }

  void turnAutoCommitOff() throws SQLException {
    wasAutoCommit |= connection().getAutoCommit();
    connection().setAutoCommit(false);
  }

  void applyIsolation() throws SQLException {
    if (isolation != DEFAULT_ISOLATION) {
      isolationBefore = connection().getTransactionIsolation();
      connection().setTransactionIsolation(isolation);
    }
  }

  static String sqlState(SQLException error) {
    return Objects.requireNonNullElse(error.getSQLState(), "");
  }

  boolean isBroken(SQLException error) {
    return sqlState(error).matches("08...|57P0.|25P03");
  }

  void run(String sql) throws SQLException {
    run(connection(), sql);
  }

  static void run(Connection connection, String sql) throws SQLException {
    try (Statement statement = Firewalls.beneath(connection).createStatement()) {
      statement.setEscapeProcessing(false);
      statement.execute(sql);
    }
  }

  /** As {@link #start}, right before a statement, whose text is null if it is not known. */
  void startFor(String sql) {
    start();
  }

  /** Opens the branch unless it is open, and announces it. The caller holds {@link #use}. */
  void start() {
    if (isStarted) {
      core.promotion.getReady(this, this::announce);
      return;
    }
    state.check();
    core.promotion.admit(this);
    state.check();
    core.promotion.getReady(this, this::openAndAnnounce);
    enterChildren();
    core.checkWidth();
  }

  private void openAndAnnounce() {
    isStarted = true;
    try {
      open();
      announce();
    } catch (SQLException | RuntimeException e) {
      lease.cut();
      throw explain(e);
    }
  }

  /** Brings the session's timeouts and label up to date. The caller holds {@link #use}. */
  void announce() {
    try {
      told.catchUp();
    } catch (SQLException | RuntimeException e) {
      throw explain(e);
    }
  }

  /** Announces, unless rows are streaming: then the next statement does. Needs {@link #use}. */
  void announceUnlessStreaming() {
    try {
      if (!state.hasEnded && !state.isDoomed() && !isStreaming()) {
        announce();
      }
    } catch (SQLException e) {
      throw explain(e);
    }
  }

  /** Repeats what a rollback to a savepoint may have undone. The caller holds {@link #use}. */
  void announceAgain() {
    told.rolledBack();
    announceUnlessStreaming();
  }

  /** Throws if a statement of a global transaction has failed, and no rollback has undone that. */
  void checkStatements() {
    if (state.isGlobal && savepoints.error() != null) {
      throw swallowed(savepoints.error());
    }
  }

  /** Refuses only COMMIT and ROLLBACK, where other {@link Endings} may mean something else. */
  void refuseCommitOrRollback(SqlText text) {
    String keyword = Endings.in(text);
    if ("COMMIT".equals(keyword) || "ROLLBACK".equals(keyword)) {
      throw refuseEnding(keyword);
    }
  }

  AbortedException refuseEnding(String keyword) {
    String why = "%s would end the transaction in %s alone, and was not sent; remove it";
    return state.fail("ENDED_BY_APPLICATION", why.formatted(keyword, name));
  }

  /** Sets the savepoints of the open children that have none yet. The caller holds {@link #use}. */
  void enterChildren() {
    try {
      while (isStarted && depth < state.innermost.depth) {
        beforeSavepoint();
        run("SAVEPOINT covenant_" + ++depth);
        sharing.savepoint(depth);
      }
    } catch (SQLException | RuntimeException e) {
      throw explain(e);
    }
  }

  /**
   * Keeps or undoes the work of a child. If that fails, so does the whole transaction, because
   * nobody knows what it would commit. The caller holds {@link #use}.
   */
  void leaveChild(int child, boolean keeps) {
    if (depth < child || state.hasEnded || state.isDoomed()) {
      return;
    }
    depth = child - 1;
    try {
      if (!keeps) {
        run("ROLLBACK TO SAVEPOINT covenant_" + child);
        savepoints.childAborted();
        sharing.undo(child, change -> !change.isSetUp);
      }
      run("RELEASE SAVEPOINT covenant_" + child);
      if (!keeps) {
        announceAgain();
      }
    } catch (SQLException | RuntimeException e) {
      // MySQL and MariaDB can be set to roll back the whole branch at a lock timeout.
      explain(savepoints.error() instanceof SQLException first && isConflict(first) ? first : e);
    }
  }

  /** The error for a statement that was, or may have been, cancelled for a deadlock. Else null. */
  ConflictException deadlock(Throwable error) {
    boolean isSuspect = error instanceof SQLException sql && isCancelled(sql) && !state.isLate();
    return isSuspect && state.isCoordinated() ? state.explainCancellation(error) : null;
  }

  /** Fails the transaction because a step of the library has failed. Returns the error to throw. */
  AbortedException explain(Exception error) {
    AbortedException meaning = meaningOf(error);
    core.setup.failures.saw(this, meaning);
    AbortedException explained = state.fail(meaning);
    if (explained.code().equals("WRONG_DATABASE")) {
      core.setup.directory.forget();
    }
    return explained;
  }

  private AbortedException meaningOf(Exception error) {
    if (error instanceof AbortedException ours) {
      return ours;
    }
    if (state.isLate()) {
      return state.tooLate(error);
    }
    AbortedException meaning = deadlock(error);
    if (meaning == null && error instanceof SQLException sql) {
      meaning = meaning(sql);
    }
    if (meaning == null && error instanceof SQLException sql && isConflict(sql)) {
      meaning = new ConflictException(name + ": " + error.getMessage(), error);
    }
    if (meaning != null) {
      return meaning;
    }
    meaning =
        new TransactionAbortedException("DATABASE_ERROR", name + ": " + error.getMessage(), error);
    return error instanceof SQLException sql && isBroken(sql)
        ? meaning.withReason("DATABASE_UNREACHABLE")
        : meaning;
  }

  /** The error for a statement that failed, after which the application went on. */
  AbortedException swallowed(Throwable cause) {
    if (cause instanceof SQLException sql && isConflict(sql)) {
      return new ConflictException(name + ": " + cause.getMessage(), cause);
    }
    String why =
        "a statement in %s failed%s, and the application went on; let the error roll the"
            + " transaction back, or roll back to a savepoint";
    String said = cause == null ? "" : " (" + cause.getMessage() + ")";
    var error =
        new TransactionAbortedException("STATEMENT_FAILED", why.formatted(name, said), cause);
    return cause instanceof SQLException sql && isBroken(sql)
        ? error.withReason("DATABASE_UNREACHABLE")
        : error;
  }

  static AbortedException connectionLost(String why, Throwable cause) {
    return new TransactionAbortedException("CONNECTION_LOST", why, cause)
        .withReason("DATABASE_UNREACHABLE");
  }

  AbortedException wrongDatabase(Throwable cause) {
    String why =
        "the connections for %s lead to another database than its agent's; give both the same"
            + " database";
    return new TransactionAbortedException("WRONG_DATABASE", why.formatted(name), cause);
  }

  AbortedException inTransactionAlready(SQLException cause) {
    String why =
        "the connection to %s came with an open transaction; leave auto-commit on in the pool, or"
            + " commit after setting a connection up";
    return new TransactionAbortedException("IN_TRANSACTION", why.formatted(name), cause);
  }

  UnknownOutcomeException unconfirmed(Exception cause) {
    core.setup.failures.saw(this, cause);
    return UnknownOutcomeException.unconfirmed(name, state.id, cause.getMessage(), cause);
  }

  /** Whether the application is inside a call. After the transaction's end, no new one begins. */
  boolean isBusy() {
    if (use.isHeldByCurrentThread() || !use.tryLock()) {
      return true;
    }
    use.unlock();
    return false;
  }

  /** Rolls back, with {@code undo} also if prepared. It then returns or aborts the connection. */
  void giveBack(boolean undo) {
    if (lease.isOver()) {
      return;
    }
    try {
      if (isBusy()) {
        return;
      }
      lease.cutAfter(CLEAN_UP_MS);
      for (Statement statement : statements) {
        statement.close();
      }
      boolean rollsBack = isOpen;
      if (rollsBack) {
        rollBackOpen();
      }
      if (undo && mayBePrepared) {
        undoPrepared(connection());
      }
      restore();
      if (!sharing.isSpoiled(rollsBack)) {
        lease.giveBack();
      }
    } catch (SQLException | RuntimeException e) {
      Background.LOG.log(DEBUG, "closing a connection to " + name, e);
    } finally {
      lease.cut();
    }
  }

  /** Rolls back a prepared branch whose own connection is gone. */
  void undoOnNewConnection() {
    Lease other = null;
    try {
      other = source.borrow(CLEAN_UP_MS);
      undoPrepared(other.connection);
      other.giveBack();
    } catch (SQLException | RuntimeException e) {
      Background.LOG.log(
          WARNING, "the branch {0} in {1} is left to its agent: {2}", xaId(), name, e);
      if (other != null) {
        other.cut();
      }
    }
  }

  void undoPrepared(Connection connection) throws SQLException {
    boolean wasAutoCommit = connection.getAutoCommit();
    if (!wasAutoCommit) {
      // Turning auto-commit on would commit whatever is open.
      connection.rollback();
      connection.setAutoCommit(true);
    }
    rollBackPrepared(connection);
    mayBePrepared = false;
    connection.setAutoCommit(wasAutoCommit);
  }
}
