package covenant.jta.internal.jdbc;

import static java.lang.System.Logger.Level.DEBUG;

import covenant.jta.internal.hooks.ConnectionHook;
import covenant.jta.internal.hooks.SettingsHook;
import covenant.jta.internal.hooks.SettingsHook.Checkout;
import covenant.jta.internal.hooks.SettingsHook.Code;
import covenant.jta.internal.settings.Change;
import covenant.jta.internal.settings.Seat;
import covenant.jta.internal.settings.Sent;
import covenant.jta.internal.settings.Settings;
import covenant.jta.internal.support.Background;
import covenant.jta.internal.support.Proxies;
import covenant.jta.internal.transaction.Branch;
import covenant.jta.internal.transaction.Sharing;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Map;
import java.util.Set;

/**
 * Runs the application's DataSource for a connection that shares a branch, and so gets none from
 * the pool. docs/internals/tenants.md has the rule.
 */
final class PoolHooks {
  /** What a DataSource may call to finish its own statements. None of it reaches the branch. */
  private static final Set<String> ENDINGS =
      Set.of("commit", "rollback", "setAutoCommit", "setReadOnly", "setTransactionIsolation");

  private final Source source;
  private final ThreadLocal<Connection> standIn = new ThreadLocal<>();
  private final ThreadLocal<Recorder> recording = new ThreadLocal<>();

  /** It is null until the first checkout. */
  private volatile Code code;

  PoolHooks(Source source) {
    this.source = source;
  }

  private SettingsHook framework() {
    return source.threads.settingsHook();
  }

  private Code code() {
    if (code == null) {
      synchronized (this) {
        if (code == null) {
          code =
              source.isAsked()
                  ? framework().intercept(source.pool(), this::beneath, this::recorded)
                  : Code.NONE;
        }
      }
    }
    return code;
  }

  /** Whether the application's code runs at the moment of a checkout. */
  boolean runsAtCheckout() {
    return code() == Code.INTERCEPTED || code() == Code.UNSEEN;
  }

  /** Takes a connection from the pool, and notes what the application's code sends on it. */
  Connection connect() throws SQLException {
    Checkout pool = source.pool()::getConnection;
    return code() == Code.INTERCEPTED ? recorded(pool) : pool.connect();
  }

  private Connection recorded(Checkout application) throws SQLException {
    Recorder recorder = new Recorder();
    recording.set(recorder);
    try {
      return application.connect();
    } finally {
      recorder.isOver = true;
      recording.remove();
    }
  }

  private Connection beneath(Checkout pool) throws SQLException {
    if (standIn.get() != null) {
      return standIn.get();
    }
    return recording.get() == null ? pool.connect() : recording.get().around(pool.connect());
  }

  /** What the application's code has set when the pool handed out this connection. */
  Map<String, Change> changesOn(Connection session) throws SQLException {
    if (code() == Code.NONE || code() == Code.UNSEEN || !session.isWrapperFor(Recorder.class)) {
      return Map.of();
    }
    Seat hook = new Seat();
    hook.isBeingSetUp = true;
    for (Sent sent : session.unwrap(Recorder.class).sent) {
      hook.record(source.settings.scan(sent), sent, source.settings).forEach(one -> one.time = 0);
    }
    return hook.wanted();
  }

  /** Sets up a connection whose branch had a session already. {@code own} may be null. */
  void checkOut(Handle handle, Connection own) throws SQLException {
    if (code() == Code.NONE || source.settings == null) {
      return;
    }
    if (own != null) {
      handle.seat.origin = () -> source.settings.readIdle(own);
    } else if (code() != Code.UNSEEN) {
      runOnBranch(handle);
    } else {
      Map<String, String> found = framework().isFull(source.pool()) ? null : ofAnother();
      if (found == null) {
        String cure =
            "give the pool room, choose tenants in a DelegatingDataSource, or if it sets the same for all, name %s in"
                + " covenant.same-settings or the builder's sameSettings";
        var refusal =
            Settings.refusal(
                source.name(),
                "no further connection can show what the DataSource would set",
                cure.formatted(source.name()),
                null);
        throw handle.tie.branch().state.fail(refusal);
      }
      handle.seat.origin = () -> found;
    }
  }

  /** In JTA, the methods of several managers share the connection that is bound to the thread. */
  void checkOutAgain(Handle handle, Sharing sharing) throws SQLException {
    if (handle.seat.setUpAt != sharing.methods && code() != Code.NONE && handle.own == null) {
      handle.seat.setUpAt = sharing.methods;
      if (sharing.isJta() && isBound(handle)) {
        sharing.renew(handle.seat);
        checkOut(handle, null);
      }
    }
  }

  private void runOnBranch(Handle handle) throws SQLException {
    Branch branch = handle.tie.branch();
    Connection guarded = Guard.connection(handle);
    standIn.set(
        Recorder.proxy(
            Connection.class,
            (self, method, arguments) -> {
              String name = method.getName();
              if (name.equals("close") || ENDINGS.contains(name) || name.equals("isClosed")) {
                return name.equals("isClosed") ? Boolean.FALSE : null;
              }
              return Proxies.forward(guarded, method, arguments);
            }));
    // The transaction may be suspended.
    handle.seat.isBeingSetUp = handle.isFrameworks = true;
    try {
      Connection made = source.pool().getConnection();
      // A wrapper may count its open connections, but must not reset the session before the commit.
      branch.lease.afterwards.add(() -> close(made));
      if (code == Code.LATE) {
        made.getMetaData();
      }
    } finally {
      handle.seat.isBeingSetUp = handle.isFrameworks = false;
      standIn.remove();
    }
  }

  private static void close(Connection made) {
    try {
      made.close();
    } catch (SQLException | RuntimeException e) {
      Background.LOG.log(DEBUG, "a DataSource has used its connection after the transaction", e);
    }
  }

  private Map<String, String> ofAnother() {
    try (Connection other = source.connect()) {
      return source.settings.readIdle(other);
    } catch (SQLException | RuntimeException e) {
      Background.LOG.log(DEBUG, "a pool gave no further connection", e);
      return null;
    }
  }

  /** Whether a framework gives a connection to all code of the thread, and no manager owns it. */
  boolean isBound(Handle handle) {
    ConnectionHook local = source.threads.connectionHook();
    return local == null
        ? framework().isBound(handle.seat::isBehind)
        : !handle.isFrameworks && local.isBound(handle.seat::isBehind);
  }
}
