package covenant.jta.internal.jdbc;

import covenant.jta.AbortedException;
import covenant.jta.ConflictException;
import covenant.jta.TransactionAbortedException;
import covenant.jta.internal.hooks.ConnectionHook;
import covenant.jta.internal.mysql.MysqlBranch;
import covenant.jta.internal.postgres.PostgresBranch;
import covenant.jta.internal.settings.Sent;
import covenant.jta.internal.support.Proxies;
import covenant.jta.internal.text.CallKind;
import covenant.jta.internal.text.ImplicitCommits;
import covenant.jta.internal.text.SqlText;
import covenant.jta.internal.transaction.Branch;
import covenant.jta.internal.transaction.BranchErrors;
import covenant.jta.internal.transaction.Core;
import covenant.jta.internal.transaction.Failures;
import covenant.jta.internal.transaction.Level;
import covenant.jta.internal.transaction.Savepoints;
import covenant.jta.internal.transaction.Scope;
import java.lang.reflect.Method;
import java.sql.DatabaseMetaData;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.sql.Statement;
import java.util.List;
import java.util.regex.Pattern;

/**
 * One call of the application on a JDBC object that works for a branch. The branch sees every
 * error, and nothing reaches a connection that is back in its pool.
 */
final class GuardedCall {
  private static final Pattern ROLLBACK = Pattern.compile("rollback", Pattern.CASE_INSENSITIVE);
  private static final Pattern SAVEPOINT = Pattern.compile("savepoint", Pattern.CASE_INSENSITIVE);

  private final Guard guard;
  private final Branch branch;
  private final Level origin;
  private final Method method;
  private final String name;
  private final Object[] arguments;
  private boolean batchCommits;

  GuardedCall(Guard guard, Handle.Tie tie, Method method, Object[] arguments) {
    this.guard = guard;
    this.branch = tie.branch();
    this.origin = tie.origin();
    this.method = method;
    this.name = method.getName();
    this.arguments = arguments;
  }

  Object run() throws Throwable {
    // These two calls interrupt the thread that holds the lock, so they must not wait for it.
    if (name.equals("cancel") || name.equals("abort")) {
      return interrupt();
    }
    branch.use.lock();
    try {
      return dispatch();
    } finally {
      branch.use.unlock();
    }
  }

  private Object interrupt() throws SQLException {
    if (branch.state.hasEnded) {
      return null;
    }
    if (guard.target instanceof Statement statement) {
      statement.cancel();
    } else {
      String why = "the application aborted the connection to " + branch.name;
      branch.state.fail(BranchErrors.connectionLost(why, null));
      branch.lease.cut();
    }
    return null;
  }

  private Object dispatch() throws Throwable {
    boolean isClosed = guard.isConnection() && guard.handle.isClosed;
    if (branch.state.hasEnded || branch.lease.isOver() || isClosed) {
      if (name.equals("close")) {
        return null;
      }
      if (name.equals("isClosed") || name.equals("isValid")) {
        return name.equals("isClosed");
      }
      branch.state.check();
      throw new SQLException("the connection to " + branch.name + " is closed", "08003");
    }
    return switch (name) {
      case "unwrap", "isWrapperFor" -> unwrap();
      case "getConnection", "getStatement" -> guard.owner(name);
      default -> guard.isConnection() ? onConnection() : pass();
    };
  }

  private Object unwrap() throws Throwable {
    boolean isOwn = guard.is(arguments[0]);
    if (!isOwn && branch.allowsUnwrap()) {
      use();
      branch.start();
      if (name.equals("unwrap")) {
        branch.isUnwrapped = true;
        branch.startFor(null);
        branch.sharing.before(guard.handle, List.of());
        branch.lastUsed = branch.connection();
      }
      return call(CallKind.OTHER, null);
    }
    if (name.equals("isWrapperFor")) {
      return isOwn;
    }
    if (!isOwn) {
      String why =
          "the driver's own objects would hide failed statements in %s; use only the JDBC"
              + " interfaces in a transaction";
      throw new TransactionAbortedException("UNWRAP_REFUSED", why.formatted(branch.name));
    }
    return guard.proxy;
  }

  private Object onConnection() throws Throwable {
    switch (name) {
      case "commit" -> throw refuse("commit()");
      case "rollback" -> {
        if (arguments == null) {
          throw refuse("rollback()");
        }
        pass();
        branch.savepoints.rolledBackTo((Savepoint) arguments[0]);
        branch.sharing.undo(
            Savepoints.key((Savepoint) arguments[0]),
            one -> one.seat == guard.handle.seat && !one.isSetUp);
        branch.announceAgain();
      }
      case "setAutoCommit" -> {
        if ((Boolean) arguments[0]) {
          throw refuse("setAutoCommit(true)");
        }
      }
      case "setReadOnly" -> {
        checkUnchanged("read-only mode", arguments[0].equals(branch.isReadOnly));
        branch.isReadOnly = (Boolean) arguments[0];
      }
      case "setTransactionIsolation" -> {
        int level = Core.checkIsolation(branch.state, (Integer) arguments[0]);
        checkUnchanged("isolation level", !branch.isStarted || level == isolation());
        branch.isolation = level;
      }
      case "getAutoCommit", "isClosed" -> {
        return false;
      }
      case "isReadOnly" -> {
        return branch.isReadOnly;
      }
      case "getTransactionIsolation" -> {
        return isolation();
      }
      default -> {
        if (!branch.isStarted && !name.equals("createStatement")) {
          use();
          if (!name.startsWith("prepare")) {
            branch.start();
          }
        }
        return pass();
      }
    }
    return null;
  }

  private int isolation() throws SQLException {
    boolean isSet = branch.isolation != Branch.DEFAULT_ISOLATION;
    return isSet ? branch.isolation : branch.connection().getTransactionIsolation();
  }

  private void checkUnchanged(String what, boolean isSame) throws SQLException {
    if (branch.isStarted && !isSame) {
      String why =
          "the %s in %s cannot change now; set it before the transaction's first statement there";
      throw new SQLException(why.formatted(what, branch.name), "25001");
    }
  }

  private AbortedException refuse(String what) {
    String why =
        "the application called %s on %s inside a transaction; remove that call, because the"
            + " transaction manager ends all branches together. If a library has made a manager of its own, give it the application's";
    return branch.state.fail("ENDED_BY_APPLICATION", why.formatted(what, branch.name));
  }

  /**
   * The scope that owns this call's SQL. Frameworks keep one connection for a parent and its
   * children, so the thread's scope counts if it is in the same transaction.
   */
  private Scope scope() {
    Level current = guard.handle.source.threads.current();
    return (origin.equals(current) ? current : origin).scope;
  }

  /** Throws unless this thread may send SQL now. */
  private void use() {
    Scope scope = scope();
    branch.state.checkInnermost(scope);
    scope.tree.used(branch.name);
    branch.used();
  }

  /**
   * Refuses a batch with another scope's rows. Those wait in the driver, where no savepoint covers
   * them, so an aborted child's rows could commit, or a parent's be lost with a child.
   */
  private void watchBatch(CallKind kind) {
    List<Scope> batchedIn = guard.batchedIn;
    if (name.equals("addBatch")) {
      if (batchedIn.isEmpty() || batchedIn.get(batchedIn.size() - 1) != scope()) {
        batchedIn.add(scope());
      }
    } else if (kind == CallKind.BATCH
        && batchedIn.stream().anyMatch(one -> one.heir() != scope())) {
      throw branch.state.fail(
          "NESTED",
          "a batch has rows of an aborted nested transaction, or of the parent of this one; execute"
              + " or clear a batch where its rows were added");
    } else if (kind == CallKind.BATCH || name.equals("clearBatch")) {
      batchedIn.clear();
    }
  }

  private Object pass() throws Throwable {
    CallKind kind = CallKind.of(name);
    boolean isAdded = name.equals("addBatch");
    boolean isPrepared = name.startsWith("prepare");
    boolean sends = kind.isExecution() || name.equals("rollback") || name.endsWith("Savepoint");
    String sql = guard.textOf(name, arguments);
    if (sends) {
      use();
    }
    if (isAdded && guard.batchedIn.isEmpty()) {
      guard.firstInBatch = sql;
      guard.batchCommits = false;
    }
    // The text of a prepared statement is the same for all its rows.
    if (isAdded
        && branch instanceof MysqlBranch
        && (arguments != null || guard.batchedIn.isEmpty())) {
      guard.batchCommits |= sql != null && ImplicitCommits.isFirstIn(sql);
    }
    batchCommits = kind == CallKind.BATCH && !guard.batchedIn.isEmpty() && guard.batchCommits;
    String first = kind == CallKind.BATCH && !guard.batchedIn.isEmpty() ? guard.firstInBatch : sql;
    watchBatch(kind);
    if (!branch.isStarted && sql != null && branch.mustPrecedeOpening(sql) && !isAdded) {
      return beforeOpening(kind, sql);
    }
    if (sends || (branch.isStarted && readsCatalog())) {
      branch.startFor(guard.isConnection() ? "SAVEPOINT" : first);
    } else if (isAdded || isPrepared) {
      branch.start();
    }
    // A statement from before the transaction was not checked when it was prepared.
    boolean isNew = Guard.givesText(name, arguments) || (sends && guard.handle.own != null);
    if (isNew && sql != null) {
      branch.checkText(sql);
      if (isAdded) {
        branch.savepoints.batched(sql);
      }
    }
    if (name.equals("setSavepoint")
        || (sql != null && (sends || isAdded) && maySetSavepoint(sql))) {
      branch.beforeSavepoint();
      if (name.equals("setSavepoint") && refusesSavepoints()) {
        branch.turnAutoCommitOff();
      }
    } else if (kind == CallKind.BATCH) {
      branch.checkLateOpenFlag();
    }
    return guard.guarded(callWithSettings(kind, sql), method.getReturnType(), sql);
  }

  /** XA START leaves auto-commit on, and in that mode MariaDB's driver 4 refuses savepoints. */
  private boolean refusesSavepoints() throws SQLException {
    if (!(branch instanceof MysqlBranch) || !branch.connection().getAutoCommit()) {
      return false;
    }
    DatabaseMetaData driver = branch.connection().getMetaData();
    return driver.getDriverName().startsWith("MariaDB") && driver.getDriverMajorVersion() >= 4;
  }

  private Object callWithSettings(CallKind kind, String sql) throws Throwable {
    List<Sent> sent = guard.settingCalls.sentBy(name, arguments, sql);
    if (kind.isExecution() || !sent.isEmpty() || (branch.isStarted && readsCatalog())) {
      guard.handle.source.hooks.checkOutAgain(guard.handle, branch.sharing);
      branch.sharing.before(guard.handle, sent);
    }
    boolean hadWritten = branch.hasWritten;
    Object result;
    try {
      result = call(kind, sql);
    } catch (SQLException e) {
      if (sent.size() == 1) {
        branch.sharing.failed();
      }
      throw e;
    }
    learn(kind, sql, result);
    if (branch.hasWritten != hadWritten) {
      branch.core.checkWidth();
    }
    return result;
  }

  /** A single query in PostgreSQL sets none, which spares most texts a costly search. */
  private boolean maySetSavepoint(String sql) {
    boolean isOneQuery =
        branch instanceof PostgresBranch && sql.indexOf(';') < 0 && PostgresBranch.isQuery(sql);
    return !isOneQuery && SAVEPOINT.matcher(sql).find();
  }

  /** Whether the call reads metadata, and so may wait for a lock on a table as a statement does. */
  private boolean readsCatalog() {
    return guard.target instanceof DatabaseMetaData
        ? method.getReturnType() == ResultSet.class
        : guard.target instanceof Statement && name.endsWith("MetaData");
  }

  /** Runs SET TRANSACTION and opens the branch at once, so that no other transaction gets it. */
  private Object beforeOpening(CallKind kind, String sql) throws Throwable {
    Object result = call(kind, sql);
    learn(kind, sql, result);
    if (kind.isExecution()) {
      try {
        branch.start();
      } catch (AbortedException e) {
        branch.lease.cut();
        throw e;
      }
    }
    return guard.guarded(result, method.getReturnType(), sql);
  }

  private void learn(CallKind kind, String sql, Object result) throws SQLException {
    if (kind.isExecution() || name.equals("getUpdateCount") || name.equals("getLargeUpdateCount")) {
      branch.hasWritten = branch.hasWritten || countsRows(result) || hasChangedRows(sql, result);
    } else if (result instanceof Savepoint savepoint) {
      branch.savepoints.set(savepoint);
      branch.sharing.savepoint(Savepoints.key(savepoint));
    } else if (result instanceof Statement statement && guard.handle.own == null) {
      branch.statements.add(statement);
    } else if (name.equals("close")) {
      branch.statements.remove(guard.target);
    }
    if (kind.isExecution()) {
      branch.lastUsed = guard.target;
      ConnectionHook hook = guard.handle.source.threads.connectionHook();
      if (hook != null && (sql == null || countsRows(result) || writes(sql))) {
        guard.handle.hasWritten = true;
        hook.changed();
      }
      if (branch.told.mayBeUndone()
          && (sql == null ? kind == CallKind.BATCH : ROLLBACK.matcher(sql).find())) {
        branch.announceAgain();
      }
    }
  }

  private Object call(CallKind kind, String sql) throws Throwable {
    boolean isSuccess = false;
    try {
      Object result = send(kind, sql);
      isSuccess = true;
      return result;
    } catch (Throwable e) {
      if (e instanceof SQLException error) {
        annotate(error);
      }
      // A connection that the library has cut says nothing about its database.
      if (!branch.lease.isOver()) {
        branch.core.setup.failures.saw(branch, e);
      }
      branch.failed(e, kind, sql);
      if (e instanceof SQLException error
          && Failures.isRefusedWrite(error)
          && branch.core.promotion.isBystander(branch)) {
        branch.core.promotion.checkNotAlone("a write to " + branch.name);
      }
      ConflictException deadlock = branch.errors.deadlock(e);
      throw deadlock == null ? e : branch.state.fail(deadlock);
    } finally {
      if (sql != null && kind.isExecution()) {
        branch.savepoints.ran(sql, isSuccess);
      }
    }
  }

  private Object send(CallKind kind, String sql) throws Throwable {
    if (kind.isExecution() && branch instanceof MysqlBranch mysql) {
      mysql.beforeExecution(sql, batchCommits);
      try {
        return Proxies.forward(guard.target, method, arguments);
      } catch (SQLException e) {
        if (kind == CallKind.BATCH || sql == null || !mysql.makesWayFor(sql, e)) {
          throw e;
        }
      }
    }
    return Proxies.forward(guard.target, method, arguments);
  }

  /** Attaches the reason for {@code Errors} to the driver's error, which frameworks need to see. */
  private void annotate(SQLException error) {
    String reason = null;
    if (branch.isConflict(error)) {
      branch.state.conflict = error;
      reason = "CONFLICT";
    } else if (branch.isBroken(error)) {
      reason = "DATABASE_UNREACHABLE";
    }
    reason = branch.state.isLate() ? "DEADLINE_EXCEEDED" : reason;
    if (reason != null && error.getSuppressed().length == 0) {
      error.addSuppressed(
          branch.state.own(new TransactionAbortedException(reason, "in " + branch.name)));
    }
  }

  /** Whether execute() has changed rows. A known write saves PostgreSQL's commit a round trip. */
  private boolean hasChangedRows(String sql, Object result) throws SQLException {
    return Boolean.FALSE.equals(result)
        && branch instanceof PostgresBranch
        && sql != null
        && writes(sql)
        && ((Statement) guard.target).getUpdateCount() > 0;
  }

  private static boolean writes(String sql) {
    String first = new SqlText(sql, SqlText.Dialect.STANDARD).token();
    return first != null && (Handle.WRITES.contains(first) || first.equals("CALL"));
  }

  private static boolean countsRows(Object result) {
    if (result instanceof int[] counts) {
      return counts.length > 0 && counts[0] != 0;
    }
    return result instanceof Number count && count.longValue() > 0;
  }
}
