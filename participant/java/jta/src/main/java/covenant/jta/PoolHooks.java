package covenant.jta;

import static java.lang.System.Logger.Level.DEBUG;
import static java.util.concurrent.TimeUnit.SECONDS;

import covenant.jta.ConnectionHook.Checkout;
import covenant.jta.ConnectionHook.SetUp;
import covenant.jta.Recorder.Sent;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;

/**
 * Gives a further connection of a transaction the settings that the application's DataSource would
 * have given it, although it shares the session of an earlier one. docs/internals/tenants.md has
 * the rule.
 */
final class PoolHooks {
  /** The longest wait for the DataSource, which may wait for what this transaction holds. */
  private static final int WAIT_SECONDS = 2;

  /** The settings that the DataSource would have given a connection with its own session. */
  final class Origin {
    private final Map<String, String> values;

    /** Further settings to compare with the session. If null, the values apply as they are. */
    private final Set<String> names;

    /** The DataSource is known to have chosen the values, so a default counts as a choice too. */
    private final boolean isSure;

    private Origin(Map<String, String> values, Set<String> names, boolean isSure) {
      this.values = values;
      this.names = names;
      this.isSure = isSure;
    }

    /** The values that differ from the session's, and those of the settings in {@code hooked}. */
    Map<String, String> chosenIn(Settings session, Set<String> hooked) throws SQLException {
      if (names == null) {
        return values;
      }
      Map<String, String> now = all.read(session, names);
      Map<String, String> chosen = new HashMap<>();
      for (String name : Stream.of(values, now).flatMap(one -> one.keySet().stream()).toList()) {
        String value = values.get(name);
        boolean differs = !Objects.equals(value, now.get(name)) && (isSure || value != null);
        if (differs || hooked.contains(name)) {
          chosen.put(name, value);
        }
      }
      return chosen;
    }
  }

  private record DryRun(Recorder recorder, Connection session) {}

  private final CovenantDataSource source;
  private final AllSettings all = new AllSettings();
  private final ThreadLocal<DryRun> dryRun = new ThreadLocal<>();
  private final ThreadLocal<Recorder> recording = new ThreadLocal<>();

  /** What the pool's connections have before the application's code changes it. */
  private final Map<String, Optional<String>> usual = new ConcurrentHashMap<>();

  private volatile boolean wasLookedFor;

  /** Null if none of the application's code runs for a connection. */
  private volatile SetUp hook;

  PoolHooks(CovenantDataSource source) {
    this.source = source;
  }

  /** Takes a connection from the pool, and notes what the application's code sends on it. */
  Connection connect() throws SQLException {
    if (!wasLookedFor) {
      find(source.transactions.connectionHook);
    }
    Checkout pool = source.pool()::getConnection;
    return hook == null ? pool.connect() : recorded(pool);
  }

  private Connection recorded(Checkout code) throws SQLException {
    Recorder recorder = new Recorder(this::noteUsual);
    recording.set(recorder);
    try {
      return code.connect();
    } finally {
      recorder.isOver = true;
      recording.remove();
    }
  }

  private void noteUsual(Sent call, Connection real) throws SQLException {
    Settings settings = source.settingsOf(real);
    for (String name : settings == null ? List.<String>of() : call.names(settings.isMysql())) {
      if (!usual.containsKey(name)) {
        boolean mayQuery = settings.isMysql() || real.getAutoCommit();
        usual.put(
            name, Optional.ofNullable(mayQuery ? settings.read(name) : settings.show(name, false)));
      }
    }
  }

  private synchronized void find(ConnectionHook framework) {
    if (!wasLookedFor && framework != null && source.followsSettings()) {
      SetUp found = framework.setUpOf(source.pool());
      if (found != null) {
        found.intercept(this::beneath, this::recorded);
      }
      hook = found;
    }
    wasLookedFor = framework != null;
  }

  private Connection beneath(Checkout pool) throws SQLException {
    if (dryRun.get() != null) {
      return dryRun.get().recorder.around(null, dryRun.get().session);
    }
    Connection real = pool.connect();
    return recording.get() == null ? real : recording.get().around(real, real);
  }

  /** Sets up a connection before its first use, if its branch had a session already. */
  void setUp(Handle handle) throws SQLException {
    if (hook == null || handle.settings() == null) {
      return;
    }
    Branch branch = handle.tie.branch();
    boolean isMysql = handle.settings().isMysql();
    List<Sent> first = sentOn(branch.connection());
    List<Sent> own = first == null ? null : runDry(branch.connection());
    if (own == null) {
      askPool(handle, Set.of(), false);
      return;
    }
    Set<String> names = namesIn(own, isMysql);
    List<Sent> differing =
        Stream.concat(first.stream(), own.stream())
            .filter(one -> !first.contains(one) || !own.contains(one))
            .toList();
    Set<String> unset = namesIn(first, isMysql);
    if (differing.stream().anyMatch(Sent::isOpaque)) {
      names.addAll(unset);
      askPool(handle, names, true);
    } else if (!namesIn(differing, isMysql).isEmpty()) {
      unset.removeAll(names);
      Map<String, String> values = new HashMap<>();
      unset.forEach(name -> values.put(name, usual.get(name).orElse(null)));
      handle.seat.origin = new Origin(values, null, true);
      repeat(own, handle, isMysql);
    }
  }

  private static void repeat(List<Sent> calls, Handle handle, boolean isMysql) throws SQLException {
    handle.seat.isBeingSetUp = true;
    try {
      for (Sent one : calls) {
        if (!one.names(isMysql).isEmpty()) {
          one.sendOn(Guard.connection(handle));
        }
      }
    } finally {
      handle.seat.isBeingSetUp = false;
    }
  }

  private static Set<String> namesIn(List<Sent> calls, boolean isMysql) {
    Set<String> names = new HashSet<>();
    calls.forEach(one -> names.addAll(one.names(isMysql)));
    return names;
  }

  /** What the application's code sent when it set this session up. Null if that is unknown. */
  private static List<Sent> sentOn(Connection session) {
    try {
      return session.isWrapperFor(Recorder.class) ? session.unwrap(Recorder.class).sent : null;
    } catch (SQLException | RuntimeException e) {
      return null;
    }
  }

  /** What the application's code would send now, or null if it does not run without a server. */
  private List<Sent> runDry(Connection session) {
    Recorder recorder = new Recorder(this::noteUsual);
    dryRun.set(new DryRun(recorder, session));
    // A wrapper may count its open connections.
    try (Connection made = briefly(() -> source.pool().getConnection())) {
      // A lazy proxy runs that code only now.
      recorder.isOver = made.isWrapperFor(Recorder.class);
    } catch (SQLException | RuntimeException e) {
      Background.LOG.log(DEBUG, "a DataSource does not work without a server", e);
    } finally {
      dryRun.remove();
    }
    return recorder.isOver ? recorder.sent : null;
  }

  /** Takes a connection in this thread, as the application expects. An interrupt ends the wait. */
  private Connection briefly(Checkout checkout) throws SQLException {
    Thread caller = Thread.currentThread();
    CompletableFuture<Void> alarm = new CompletableFuture<Void>().orTimeout(WAIT_SECONDS, SECONDS);
    CompletableFuture<Boolean> hasRung =
        alarm.handle((unused, late) -> {
          if (late != null) {
            caller.interrupt();
          }
          return late != null;
        });
    try {
      return checkout.connect();
    } finally {
      alarm.complete(null);
      if (hasRung.join()) {
        Thread.interrupted();
      }
    }
  }

  private void askPool(Handle handle, Set<String> names, boolean isSure) throws SQLException {
    Branch branch = handle.tie.branch();
    Map<String, String> values = hook.hasRoom() ? ofAnother(names) : null;
    // What a function has set on the session would be taken for the DataSource's choice.
    if (values != null && (isSure || branch.sharing.caller == null || !all.hasSetters)) {
      handle.seat.origin = new Origin(values, names, isSure);
      return;
    }
    String why =
        "no further connection can show what the DataSource would set. Give it a HikariCP pool with room, or choose"
            + " tenants in a DelegatingDataSource. If it chooses none, set"
            + " covenant.connection-settings=shared";
    throw branch.state.fail(Settings.refusal(source.name(), new SQLException(why))).forJdbc();
  }

  /** The settings of the connection that the DataSource gives now, or null if it gives none. */
  private Map<String, String> ofAnother(Set<String> names) {
    try (Connection other = briefly(source::connect)) {
      Map<String, String> found = all.read(source.settingsOf(other), names);
      if (!other.getAutoCommit()) {
        other.rollback();
      }
      return found;
    } catch (SQLException | RuntimeException e) {
      Background.LOG.log(DEBUG, "a pool gave no further connection", e);
      return null;
    }
  }
}
