package covenant.jta.internal.transaction;

import static java.lang.System.Logger.Level.DEBUG;
import static java.lang.System.Logger.Level.WARNING;

import covenant.jta.AbortedException;
import covenant.jta.UnknownOutcomeException;
import covenant.jta.internal.protocol.XaId;
import covenant.jta.internal.support.Background;
import covenant.jta.internal.support.Firewalls;
import covenant.jta.internal.support.Lease;
import covenant.jta.internal.text.CallKind;
import covenant.jta.internal.text.Endings;
import covenant.jta.internal.text.SqlText;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.locks.ReentrantLock;

/** One database transaction on one borrowed connection. */
@SuppressWarnings("this-escape") // Its parts only keep the reference.
public abstract class Branch {
  /** How long a rollback may take. The database's agent later rolls back what stays prepared. */
  public static final long CLEAN_UP_MS = 5_000;

  public static final int DEFAULT_ISOLATION = -1;

  /** How long a statement may go on after the deadline, before its connection is cut. */
  private static final long GRACE_MS = 1_000;

  public final Core core;
  public final State state;
  public final Database source;
  public final String name;

  /** The branch's part of its XA id. It is null until needed: one database alone may need none. */
  private String number;

  /** The identity of the agent's database. It is null until the transaction is global. */
  public volatile String identity;

  /** Held during each call of the application, so that only one thread uses the session. */
  public final ReentrantLock use = new ReentrantLock();

  public final Savepoints savepoints = new Savepoints();
  public final Set<Statement> statements = Collections.newSetFromMap(new IdentityHashMap<>(4));

  public final Lease lease;
  public int isolation = DEFAULT_ISOLATION;
  public boolean isReadOnly;

  /** Opening has begun. That waits for the first statement, so the isolation level can be set. */
  public boolean isStarted;

  /** The server may have a transaction that is neither prepared nor finished. */
  public boolean isOpen;

  /** The application has got one of the driver's own objects, whose calls no guard sees. */
  public boolean isUnwrapped;

  /** A write has been seen. False does not prove that the branch has only read. */
  public boolean hasWritten;

  public boolean mayBePrepared;

  /** A commit would prepare this branch and name it to the coordinator, even without a write. */
  public volatile boolean mustBeListed;

  /** This is a MySQL or MariaDB branch that may write, so it is prepared even without a write. */
  public volatile boolean isWritable;

  /** How many nested transactions have their savepoints here. */
  private int depth;

  public final Told told = new Told(this);
  public final Sharing sharing;
  public final BranchErrors errors;

  private boolean wasAutoCommit;
  private int isolationBefore = DEFAULT_ISOLATION;

  /** The statement that the application executed last, or the driver's object that it unwrapped. */
  public Object lastUsed;

  public Branch(Core core, Database source, Lease lease) {
    this.core = core;
    this.state = core.state;
    this.source = source;
    this.name = source.name();
    this.lease = lease;
    this.sharing = new Sharing(this, source.settings);
    this.errors = new BranchErrors(this);
  }

  /** Throws if this kind of database cannot take part in a global transaction. */
  public void checkSupported() {}

  public boolean needsXaIdToOpen() {
    return false;
  }

  /** Whether a statement of the application must run before the branch opens. */
  public boolean mustPrecedeOpening(String sql) {
    return false;
  }

  /** Whether the driver may still be transferring rows, and so can take no statement of ours. */
  public boolean isStreaming() throws SQLException {
    return false;
  }

  /** False only if the branch is known to hold no lock, and not to be about to take one. */
  public boolean hasWork() {
    return true;
  }

  /** Runs before each statement of the application. */
  public void used() {}

  /** Runs before a call that may set a savepoint. */
  public void beforeSavepoint() {
    checkLateOpenFlag();
    told.beforeSavepoint();
  }

  /** Throws if the transaction has ended unseen, which setting the open flag again would hide. */
  public void checkLateOpenFlag() {}

  /** Sends what {@link Told} describes. Returns false if that must be tried again later. */
  public abstract boolean sendAnnouncement() throws SQLException;

  /** Starts the database transaction. */
  public abstract void open() throws SQLException;

  /**
   * Inserts the key and returns null, or returns the id of the transaction that used it.
   *
   * @param expected the identity of the agent's database, or null if it is not known
   */
  public abstract String claim(String key, String expected) throws SQLException;

  /**
   * Prepares the branch. Unless {@code always}, one that only read may stay open instead. The root
   * then ends it after the decision, and a called service rolls it back.
   */
  public abstract void prepare(boolean always) throws SQLException;

  /** Commits in one phase. It throws an SQLException only if the server surely did not commit. */
  public abstract void commitAlone() throws SQLException, UnknownOutcomeException;

  /** Commits the open database transaction, without checking for failed statements. */
  public void commitOpen() throws SQLException {
    connection().commit();
    isOpen = false;
  }

  public void rollBackOpen() throws SQLException {
    connection().rollback();
  }

  /** Rolls back the prepared branch, if it exists, on any connection in auto-commit mode. */
  public abstract void rollBackPrepared(Connection connection) throws SQLException;

  /** Restores the session's settings, outside any transaction. */
  public void restore() throws SQLException {
    if (wasAutoCommit) {
      connection().setAutoCommit(true);
    }
    if (isolationBefore != DEFAULT_ISOLATION) {
      connection().setTransactionIsolation(isolationBefore);
    }
  }

  /** Whether what the application has written may have to be prepared. */
  public boolean mayWrite() {
    return isWritable;
  }

  /** The server's own code of an error, as the coordinator hears it. */
  public String codeOf(SQLException error) {
    return sqlState(error);
  }

  /** Whether the database has an agent, and so a name at the coordinator. */
  public boolean hasAgent() {
    return true;
  }

  public abstract boolean isConflict(SQLException error);

  public abstract boolean isCancelled(SQLException error);

  /** Translates the failure of a statement of the library, or returns null if it is not special. */
  public abstract AbortedException meaning(SQLException error);

  /** Throws if a text would end the database transaction, and the server would not refuse it. */
  public abstract void checkText(String sql);

  /**
   * Learns from a call of the application that failed. It may throw a clearer error.
   *
   * @param sql the text that the call belongs to, or null
   */
  public abstract void failed(Throwable error, CallKind call, String sql);

  /** Whether the branch stays safe if the application gets the driver's own objects. */
  public abstract boolean allowsUnwrap();

  public Connection connection() {
    return lease.connection;
  }

  public synchronized String number() {
    if (number == null) {
      number = core.newNumber();
    }
    return number;
  }

  public XaId xaId() {
    return core.whole().xaId(source.tag, number());
  }

  void followDeadline() {
    lease.cutAfter(state.until, GRACE_MS);
  }

  public void turnAutoCommitOff() throws SQLException {
    wasAutoCommit |= connection().getAutoCommit();
    connection().setAutoCommit(false);
  }

  public void applyIsolation() throws SQLException {
    if (isolation != DEFAULT_ISOLATION) {
      isolationBefore = connection().getTransactionIsolation();
      connection().setTransactionIsolation(isolation);
    }
  }

  public static String sqlState(SQLException error) {
    return Objects.requireNonNullElse(error.getSQLState(), "");
  }

  public boolean isBroken(SQLException error) {
    return sqlState(error).matches("08...|57P0.|25P03");
  }

  public void run(String sql) throws SQLException {
    run(connection(), sql);
  }

  public static void run(Connection connection, String sql) throws SQLException {
    try (Statement statement = Firewalls.beneath(connection).createStatement()) {
      statement.setEscapeProcessing(false);
      statement.execute(sql);
    }
  }

  /** As {@link #start}, right before a statement, whose text is null if it is not known. */
  public void startFor(String sql) {
    start();
  }

  /** Opens the branch unless it is open, and announces it. The caller holds {@link #use}. */
  public void start() {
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
      throw errors.explain(e);
    }
  }

  /** Brings the session's timeouts and label up to date. The caller holds {@link #use}. */
  public void announce() {
    try {
      told.catchUp();
    } catch (SQLException | RuntimeException e) {
      throw errors.explain(e);
    }
  }

  /** Announces, unless rows are streaming: then the next statement does. Needs {@link #use}. */
  void announceUnlessStreaming() {
    try {
      if (!state.hasEnded && !state.isDoomed() && !isStreaming()) {
        announce();
      }
    } catch (SQLException e) {
      throw errors.explain(e);
    }
  }

  /** Repeats what a rollback to a savepoint may have undone. The caller holds {@link #use}. */
  public void announceAgain() {
    told.rolledBack();
    announceUnlessStreaming();
  }

  /** Throws if a statement of a global transaction has failed, and no rollback has undone that. */
  public void checkStatements() {
    if (state.isGlobal && savepoints.error() != null) {
      throw errors.swallowed(savepoints.error());
    }
  }

  /** Refuses only COMMIT and ROLLBACK, where other {@link Endings} may mean something else. */
  public void refuseCommitOrRollback(SqlText text) {
    String keyword = Endings.in(text);
    if ("COMMIT".equals(keyword) || "ROLLBACK".equals(keyword)) {
      throw errors.refuseEnding(keyword);
    }
  }

  /** Sets the savepoints of the open children that have none yet. The caller holds {@link #use}. */
  public void enterChildren() {
    try {
      while (isStarted && depth < state.innermost.depth) {
        beforeSavepoint();
        run("SAVEPOINT covenant_" + ++depth);
        sharing.savepoint(depth);
      }
    } catch (SQLException | RuntimeException e) {
      throw errors.explain(e);
    }
  }

  /**
   * Keeps or undoes the work of a child. If that fails, so does the whole transaction, because
   * nobody knows what it would commit. The caller holds {@link #use}.
   */
  public void leaveChild(int child, boolean keeps) {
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
      errors.explain(
          savepoints.error() instanceof SQLException first && isConflict(first) ? first : e);
    }
  }

  /** Whether the application is inside a call. After the transaction's end, no new one begins. */
  public boolean isBusy() {
    if (use.isHeldByCurrentThread() || !use.tryLock()) {
      return true;
    }
    use.unlock();
    return false;
  }

  /** Rolls back, with {@code undo} also if prepared. It then returns or aborts the connection. */
  public void giveBack(boolean undo) {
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
  public void undoOnNewConnection() {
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

  public void undoPrepared(Connection connection) throws SQLException {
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
