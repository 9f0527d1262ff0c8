package covenant.jta.internal.plain;

import static java.lang.System.Logger.Level.DEBUG;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import covenant.jta.TransactionAbortedException;
import covenant.jta.internal.protocol.Limits;
import covenant.jta.internal.support.Background;
import covenant.jta.internal.support.Lease;
import covenant.jta.internal.text.CallKind;
import covenant.jta.internal.text.SqlText;
import covenant.jta.internal.transaction.BranchErrors;
import covenant.jta.internal.transaction.Core;
import covenant.jta.internal.transaction.Database;
import covenant.jta.internal.transaction.Enlisted;
import covenant.jta.internal.xa.Named;
import covenant.jta.internal.xa.PhysicalConnection;
import covenant.jta.internal.xa.ResourceBranch.Phase;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.List;
import java.util.Set;

/**
 * The connection to a database that takes part as an XA resource. This class checks the
 * application's JDBC calls, and its {@link Enlisted} branch prepares and commits.
 */
public final class XaBranch extends PlainBranch {
  private static final Set<String> DEFINITIONS =
      Set.of("ALTER", "COMMENT", "CREATE", "DROP", "GRANT", "RENAME", "REVOKE", "TRUNCATE");

  private final PhysicalConnection physical;
  private Enlisted enlisted;
  private boolean wasAutoCommit;
  private Throwable lastError;

  public XaBranch(Core core, Database source, Lease lease, PhysicalConnection physical) {
    super(core, source, lease, "an XA resource");
    this.physical = physical;
  }

  @Override
  public void checkSupported() {}

  @Override
  public boolean needsXaIdToOpen() {
    return !state.isTest;
  }

  @Override
  public void open() throws SQLException {
    core.promotion.checkNotAlone("the XA resource " + name);
    applySettings();
    wasAutoCommit = connection().getAutoCommit();
    enlisted = core.resources.start(new Named(source.resource, physical.resource, true));
    isOpen = true;
    physical.beforeAbort = this::rollBackBeforeCut;
  }

  /**
   * Rolls back before the connection is aborted, because Derby and SQL Server would keep the
   * unprepared branch and its locks, and recover() does not list it. An unwrapped connection is
   * only aborted, because the application could go on using it outside the branch.
   */
  private void rollBackBeforeCut() {
    Runnable rollBack =
        () -> {
          cancelStatements();
          use.lock();
          try {
            core.resources.rollBackUnlessPrepared(enlisted);
          } finally {
            use.unlock();
          }
        };
    boolean isDue = lease.isOver() && !isUnwrapped && enlisted.phase != Phase.DONE;
    var job = isDue ? core.setup.background.start(rollBack) : null;
    if (job != null) {
      job.completeOnTimeout(null, CLEAN_UP_MS, MILLISECONDS).join();
    }
  }

  private void cancelStatements() {
    try {
      for (Statement statement : isBusy() ? List.copyOf(statements) : List.<Statement>of()) {
        statement.cancel();
      }
    } catch (SQLException | RuntimeException e) {
      Background.LOG.log(DEBUG, "cancelling a statement in " + name, e);
    }
  }

  @Override
  public String claim(String key, String expected) {
    String why = name + " is an XA resource, which has no table of keys; store them in another one";
    throw new TransactionAbortedException("UNSUPPORTED_DATABASE", why);
  }

  @Override
  public void startFor(String sql) {
    start();
    enlisted.isWatched = !isUnwrapped;
  }

  /** Also refuses DDL if the database commits the work before it, as H2 does even in XA. */
  @Override
  public void checkText(String sql) {
    super.checkText(sql);
    String first = new SqlText(sql, SqlText.Dialect.STANDARD).token();
    try {
      if (first != null
          && DEFINITIONS.contains(first)
          && connection().getMetaData().dataDefinitionCausesTransactionCommit()) {
        throw errors.refuseEnding(first);
      }
    } catch (SQLException e) {
      throw errors.explain(e);
    }
  }

  @Override
  public void failed(Throwable error, CallKind call, String sql) {
    super.failed(error, call, sql);
    lastError = error;
  }

  /** After a failed statement, PostgreSQL's driver votes yes although the server rolls back. */
  @Override
  public void checkStatements() {
    try {
      if ((lastError != null || isUnwrapped)
          && connection().getMetaData().getDatabaseProductName().equals("PostgreSQL")) {
        run("SELECT 1");
      }
    } catch (SQLException e) {
      throw state.fail(errors.swallowed(lastError == null ? e : lastError));
    }
  }

  /** Does nothing, because XA forbids savepoints. */
  @Override
  public void enterChildren() {}

  @Override
  public void used() {
    if (enlisted != null) {
      enlisted.usedIn = state.innermost;
    }
  }

  /**
   * Keeps the connection of a prepared branch open until the decision. If it is being aborted
   * already, the deadline has passed, which the caller checks afterwards.
   */
  public void protect() {
    if (enlisted != null && enlisted.phase == Phase.PREPARED) {
      lease.cutAfter(Limits.FOREVER.toMillis());
      if (!physical.hold()) {
        state.fail(BranchErrors.connectionLost("the connection to " + name + " was closed", null));
      }
    }
  }

  @Override
  public void giveBack(boolean undo) {
    if (enlisted != null && enlisted.phase == Phase.PREPARED && !undo) {
      source.resource.recovery.hold(enlisted, () -> free(enlisted.phase == Phase.DONE));
    } else {
      free(true);
    }
  }

  private void free(boolean isReusable) {
    try {
      physical.release();
    } catch (SQLException | RuntimeException e) {
      Background.LOG.log(DEBUG, "closing a connection to " + name, e);
    }
    if (isReusable) {
      super.giveBack(false);
    }
    lease.cut();
    if (enlisted != null) {
      // The connection is in its pool or closed, so nobody may call its XAResource.
      enlisted.phase = Phase.DONE;
    }
  }

  @Override
  public void rollBackOpen() throws SQLException {
    enlisted.rollBack();
    if (enlisted.hasXaFailure) {
      throw new SQLException("a call of XA has failed on this connection");
    }
    // H2 turns auto-commit on at the end of a branch.
    connection().setAutoCommit(wasAutoCommit);
  }
}
