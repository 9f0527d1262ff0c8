package covenant.jta;

import static java.lang.System.Logger.Level.DEBUG;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import covenant.jta.CovenantResource.Named;
import covenant.jta.Enlisted.Phase;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.List;
import java.util.Set;

/**
 * The connection to a database that takes part as an XA resource. It lends the rules of JDBC to an
 * {@link Enlisted} branch, which prepares and commits.
 */
final class XaBranch extends PlainBranch {
  private static final Set<String> DEFINITIONS =
      Set.of("ALTER", "COMMENT", "CREATE", "DROP", "GRANT", "RENAME", "REVOKE", "TRUNCATE");

  private final XaConnections.Physical physical;
  private Enlisted enlisted;
  private boolean wasAutoCommit;
  private Throwable lastError;

  XaBranch(Core core, CovenantDataSource source, Lease lease, XaConnections.Physical physical) {
    super(core, source, lease, "an XA resource");
    this.physical = physical;
  }

  @Override
  void checkSupported() {}

  @Override
  boolean needsXaIdToOpen() {
    return !state.isTest;
  }

  @Override
  void open() throws SQLException {
    core.promotion.checkNotAlone("the XA resource " + name);
    applySettings();
    wasAutoCommit = connection().getAutoCommit();
    enlisted = core.resources.start(new Named(source.resource, physical.resource, true));
    isOpen = true;
    physical.beforeAbort = this::rollBackBeforeCut;
  }

  /**
   * Derby and SQL Server keep an unprepared branch and its locks after its connection has ended,
   * and no scan lists it. A driver's own object could go on outside the branch, so it gets only the
   * cut.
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
  String claim(String key, String expected) {
    String why = name + " is an XA resource, which has no table of keys; store them in another one";
    throw new TransactionAbortedException("UNSUPPORTED_DATABASE", why);
  }

  @Override
  void startFor(String sql) {
    start();
    enlisted.isWatched = !isUnwrapped;
  }

  /** H2 commits the work before such a statement, even in an XA branch. */
  @Override
  void checkText(String sql) {
    super.checkText(sql);
    String first = new SqlText(sql, SqlText.Dialect.STANDARD).token();
    try {
      if (first != null
          && DEFINITIONS.contains(first)
          && connection().getMetaData().dataDefinitionCausesTransactionCommit()) {
        throw refuseEnding(first);
      }
    } catch (SQLException e) {
      throw explain(e);
    }
  }

  @Override
  void failed(Throwable error, Guard.Kind call, String sql) {
    super.failed(error, call, sql);
    lastError = error;
  }

  /**
   * After a failed statement, PostgreSQL's driver votes for a branch that the server rolls back.
   */
  @Override
  void checkStatements() {
    try {
      if ((lastError != null || isUnwrapped)
          && connection().getMetaData().getDatabaseProductName().equals("PostgreSQL")) {
        run("SELECT 1");
      }
    } catch (SQLException e) {
      throw state.fail(swallowed(lastError == null ? e : lastError));
    }
  }

  /** XA forbids savepoints. */
  @Override
  void enterChildren() {}

  @Override
  void used() {
    if (enlisted != null) {
      enlisted.usedIn = state.innermost;
    }
  }

  /**
   * From here on, only the decision ends a prepared branch. A cut that is already on its way has a
   * deadline behind it, which the caller checks afterwards.
   */
  void protect() {
    if (enlisted != null && enlisted.phase == Phase.PREPARED) {
      lease.cutAfter(Limits.FOREVER.toMillis());
      if (!physical.hold()) {
        state.fail(connectionLost("the connection to " + name + " was closed", null));
      }
    }
  }

  @Override
  void giveBack(boolean undo) {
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
  void rollBackOpen() throws SQLException {
    enlisted.rollBack();
    if (enlisted.hasXaFailure) {
      throw new SQLException("a call of XA has failed on this connection");
    }
    // H2 turns auto-commit on at the end of a branch.
    connection().setAutoCommit(wasAutoCommit);
  }
}
