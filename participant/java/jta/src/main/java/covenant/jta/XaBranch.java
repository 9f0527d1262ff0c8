package covenant.jta;

import static java.lang.System.Logger.Level.DEBUG;

import covenant.jta.CovenantResource.Named;
import covenant.jta.Enlisted.Phase;
import java.sql.SQLException;

/**
 * The connection to a database that takes part as an XA resource. It lends the rules of JDBC to an
 * {@link Enlisted} branch, which prepares and commits.
 */
final class XaBranch extends PlainBranch {
  private final XaConnections.Physical physical;
  private Enlisted enlisted;
  private boolean wasAutoCommit;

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
  }

  @Override
  String claim(String key, String expected) {
    String why = name + " is an XA resource, which has no table of keys; store them in another one";
    throw new TransactionAbortedException("UNSUPPORTED_DATABASE", why);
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
  @Override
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
    if (enlisted.isSpoilt) {
      throw new SQLException("a call of XA has failed on this connection");
    }
    // H2 turns auto-commit on at the end of a branch.
    connection().setAutoCommit(wasAutoCommit);
  }
}
