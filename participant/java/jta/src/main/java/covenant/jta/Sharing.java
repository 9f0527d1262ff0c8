package covenant.jta;

import covenant.jta.SettingTexts.Action;
import covenant.jta.SettingTexts.Step;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Predicate;

/**
 * Lets each connection of the application, a {@link Seat}, keep its own settings while all share
 * the session of one branch. What a seat has not set stays shared. The caller holds {@link
 * Branch#use}. docs/internals/tenants.md has the algorithm, which all libraries follow.
 */
final class Sharing {
  /** One seat's value of one setting. */
  private static final class Change {
    Seat seat;
    String name;
    String value;
    boolean isRead;
    boolean isLocal;

    /** The application's DataSource made this change while it set the seat up. */
    boolean isHooked;

    /** The seat has set another lasting value since, which a rollback may have undone. */
    boolean isReplaced;

    /** The position among changes and savepoints. It is 0 if the seat came with the value. */
    long time;

    /** The scope in which the seat was taken, if this change preceded its first work. Else null. */
    Scope setUpIn;

    /** The same seat's previous change of this setting, or null. */
    Change earlier;
  }

  private record Savepoint(long time, Map<String, Change> actual, Map<String, Change> lasting) {}

  private final Branch branch;
  private final boolean isMysql;

  /** By seat and by setting, the newest change that no rollback has undone. */
  private final Map<Seat, Map<String, Change>> chosen = new HashMap<>();

  /** By setting, the change that is in effect in the session now. */
  private Map<String, Change> actual = new HashMap<>();

  /** By setting, the change that would be in effect after a commit. */
  private Map<String, Change> lasting = new HashMap<>();

  /** By setting, the value that the session had before any seat changed it. */
  private final Map<String, String> base = new HashMap<>();

  private final Map<Object, Savepoint> savepoints = new HashMap<>();
  private final Set<Seat> withSavepoints = new HashSet<>();
  private long time;

  /** The seat whose own connection the branch runs on, or null if the branch borrowed one. */
  private Seat owner;

  /** By setting, what was in effect before the DataSource set up a further seat. */
  private final Map<String, Change> beneathHooks = new HashMap<>();

  /** The seat's transaction that last called a function, which may have set anything. Or null. */
  DeferredChecks.Turn caller;

  private final DeferredChecks checks;

  Sharing(Branch branch) {
    this.branch = branch;
    this.isMysql = branch instanceof MysqlBranch;
    this.checks = new DeferredChecks(branch);
  }

  private Settings settings() {
    return new Settings(branch.connection(), isMysql);
  }

  void belongTo(Seat seat) {
    owner = seat;
    seat.onOwn().forEach(name -> actual.put(name, add(seat, name)));
    lasting.putAll(actual);
  }

  /** Gives the session a seat's settings, and saves those that its call will replace. */
  void before(Seat seat, List<Step> steps, String sql) throws SQLException {
    if (!chosen.containsKey(seat)) {
      seat.carried().forEach((name, value) -> know(add(seat, name), value));
    }
    // A failed transaction accepts a rollback, but would refuse the statements below.
    if (!steps.isEmpty() && steps.get(0).action() == Action.ROLL_BACK) {
      return;
    }
    try {
      checks.catchUp();
      boolean isDue = chosen.containsKey(seat) || seat.origin != null || !beneathHooks.isEmpty();
      if (isDue && !mustPrecedeSnapshot(sql)) {
        takeOrigin(seat);
        sit(seat);
      }
      for (Step step : steps) {
        for (String name : namesOf(step)) {
          if (seat.isBeingSetUp) {
            beforeHook(name);
          }
          beforeChange(seat, name);
          save(name, seat, step.action() == Action.SET_LOCAL);
        }
      }
    } catch (SQLException e) {
      // The transaction had failed before, so the application's statement would get this error.
      if (Branch.sqlState(e).equals("25P02")) {
        throw e;
      }
      throw branch.explain(branch.isBroken(e) ? e : Settings.refusal(branch.name, e));
    }
  }

  /** Gives a new seat the settings that its DataSource chooses, except those that SQL has set. */
  private void takeOrigin(Seat seat) throws SQLException {
    PoolHooks.Origin origin = seat.origin;
    if (origin == null) {
      return;
    }
    seat.origin = null;
    for (var setting : origin.chosenIn(settings(), beneathHooks.keySet()).entrySet()) {
      String name = setting.getKey();
      Change now = actual.get(name);
      boolean isSet = now != null && !now.isHooked && now != beneathHooks.get(name);
      if (!isSet && !chosen.getOrDefault(seat, Map.of()).containsKey(name)) {
        beforeHook(name);
        Change change = add(seat, name);
        change.isHooked = change.isRead = true;
        change.value = setting.getValue();
      }
    }
  }

  /** Saves a setting that the DataSource will change, for the other seats and for the pool. */
  private void beforeHook(String name) throws SQLException {
    Change now = actual.get(name);
    if (now == null) {
      now = new Change();
      now.name = name;
      now.seat = new Seat();
      know(now, read(name, false));
      base.putIfAbsent(name, now.value);
      actual.put(name, now);
    } else if (!now.isRead) {
      know(now, read(name, true));
    }
    if (!now.isHooked) {
      beneathHooks.put(name, now);
    }
  }

  private void beforeChange(Seat seat, String name) throws SQLException {
    Change now = actual.get(name);
    boolean isFirst = (now == null || now == beneathHooks.get(name)) && caller != seat.turn;
    checks.beforeChange(seat.turn, name, isFirst, this::readActual);
  }

  private Map<String, String> readActual() throws SQLException {
    Map<String, String> values = new HashMap<>();
    for (Change change : actual.values()) {
      if (!change.isRead) {
        know(change, read(change.name, true));
      }
      values.put(change.name, change.value);
    }
    return values;
  }

  /** Notes that a seat has run a statement that sets nothing. */
  void ran(Seat seat, String sql) {
    seat.hasWorked = true;
    caller = sql != null && Recorder.CALL.matcher(sql).lookingAt() ? seat.turn : caller;
    checks.ran(
        seat.turn, sql == null || !sql.stripLeading().regionMatches(true, 0, "SELECT", 0, 6));
  }

  /** As {@link DeferredChecks#beforeCommit}. */
  void beforeCommit() {
    try {
      // A role that the DataSource has set may lack the rights on the agent's tables, so reset it.
      if (!isMysql && actual.containsKey("role") && actual.get("role").isHooked) {
        branch.checkStatements();
        before(new Seat(), List.of(), null);
      }
      checks.beforeCommit(this::readActual);
    } catch (SQLException | RuntimeException e) {
      throw branch.explain(e);
    }
  }

  private boolean lacksSnapshot() {
    return branch instanceof PostgresBranch postgres && !postgres.hasQuery;
  }

  private boolean mustPrecedeSnapshot(String sql) {
    return lacksSnapshot() && sql != null && sql.matches("(?i)\\s*SET\\s[^;]*;?\\s*");
  }

  /** Writes to the session each setting in which it differs from what this seat must see. */
  private void sit(Seat seat) throws SQLException {
    Map<String, String> wrong = new HashMap<>();
    Map<String, Change> wanted = new HashMap<>(chosen.getOrDefault(seat, Map.of()));
    beneathHooks.forEach((name, beneath) -> {
      if (actual.containsKey(name) && actual.get(name).isHooked) {
        wanted.putIfAbsent(name, beneath);
      }
    });
    for (Change change : wanted.values()) {
      if (actual.get(change.name) != change) {
        beforeChange(seat, change.name);
        save(change.name, seat, !isMysql);
        wrong.put(change.name, valueOf(change));
      }
    }
    if (!wrong.isEmpty()) {
      settings().write(wrong, true);
      actual.putAll(wanted);
      lasting.putAll(isMysql ? wanted : Map.of());
    }
  }

  /** Reads a setting that a seat is about to replace, if anyone may need it again. */
  private void save(String name, Seat by, boolean isLocal) throws SQLException {
    Change old = actual.get(name);
    if (old == null) {
      if (!isLocal && by != owner && !base.containsKey(name)) {
        base.put(name, read(name, false));
      }
    } else if (old.seat == by ? isLocal && !old.isLocal && !old.isRead : isNeeded(old.seat)) {
      know(old, read(name, true));
    }
  }

  private boolean isNeeded(Seat seat) {
    return seat == owner || !seat.isClosed;
  }

  /** Records the changes of a successful call. The seat was taken in the scope {@code origin}. */
  void after(Seat seat, List<Step> steps, boolean isSql, Scope origin) {
    seat.ran(steps, isSql, seat == owner);
    chosen.keySet().removeIf(one -> one != seat && !isNeeded(one));
    for (Step step : steps) {
      if (step.action() == Action.SAVEPOINT) {
        savepointSet(step.name(), seat);
      } else if (step.action() == Action.ROLL_BACK) {
        rolledBack(step.name(), seat);
      }
      for (String name : namesOf(step)) {
        Change old = step.action() == Action.SET ? lastingOf(seat, name) : null;
        if (old != null) {
          old.isReplaced = true;
        }
        Change change = add(seat, name);
        change.time = ++time;
        change.isHooked = seat.isBeingSetUp;
        change.isLocal = step.action() == Action.SET_LOCAL;
        actual.put(name, change);
        if (!change.isLocal) {
          change.setUpIn = seat.hasWorked ? null : origin;
          lasting.put(name, change);
        }
      }
    }
    readWhatMayGetLost(seat);
  }

  /** Reads the new values that may be needed later, before a failed statement prevents that. */
  private void readWhatMayGetLost(Seat seat) {
    boolean mayBeUndone = withSavepoints.stream().anyMatch(one -> one != seat);
    try {
      for (Change change : actual.values()) {
        boolean isCarried = seat != owner && !change.isLocal;
        if (change.seat == seat && !change.isRead && (isCarried || mayBeUndone)) {
          know(change, read(change.name, true));
        }
      }
    } catch (SQLException e) {
      throw branch.explain(e);
    }
  }

  /** Notes the settings at a savepoint. For a child's, the key is its depth and the seat null. */
  void savepointSet(Object key, Seat by) {
    if (branch instanceof PostgresBranch) {
      savepoints.put(key, new Savepoint(time, Map.copyOf(actual), Map.copyOf(lasting)));
      if (by != null) {
        withSavepoints.add(by);
      }
    }
  }

  /** A seat's rollback undoes only its own changes. */
  void rolledBack(Object key, Seat by) {
    undone(savepoints.get(key), change -> change.seat == by);
  }

  /** Undoes a child's changes, but keeps the set-up of seats taken in it: nobody repeats that. */
  void childAborted(int depth) {
    undone(savepoints.get(depth), change -> change.setUpIn == null || change.setUpIn.depth < depth);
  }

  private void undone(Savepoint savepoint, Predicate<Change> isUndone) {
    if (savepoint == null) {
      return;
    }
    checks.undone();
    actual = new HashMap<>(savepoint.actual);
    lasting = new HashMap<>(savepoint.lasting);
    for (Map<String, Change> changes : chosen.values()) {
      for (Change last : new ArrayList<>(changes.values())) {
        Change kept = newest(last, one -> one.time <= savepoint.time || !isUndone.test(one));
        if (kept != last) {
          changes.compute(last.name, (name, old) -> kept);
          tellSeat(last.seat, last.name);
        }
      }
    }
  }

  /**
   * Cleans the session up after the transaction. A seat that is still open can no longer reset the
   * session, so its settings are taken back. The owner's settings are restored.
   */
  void end(boolean hasRolledBack) throws SQLException {
    if (hasRolledBack && !isMysql) {
      undone(new Savepoint(0, Map.of(), Map.of()), change -> change.setUpIn == null);
      return;
    }
    Map<String, String> wrong = new HashMap<>();
    // A failed transaction has refused the application's own reset.
    boolean hasFailed = hasRolledBack && branch.state.isDoomed();
    for (Change left : lasting.values()) {
      if (left.seat != owner
          && (!left.seat.isClosed || left.isReplaced || left.isHooked || hasFailed)) {
        wrong.put(left.name, base.get(left.name));
      }
    }
    for (String name : chosen.getOrDefault(owner, Map.of()).keySet()) {
      Change own = lastingOf(owner, name);
      if (own != null && own != lasting.get(name)) {
        wrong.put(name, valueOf(own));
      }
    }
    if (!wrong.isEmpty()) {
      settings().write(wrong, false);
      settings().commit();
    }
  }

  private List<String> namesOf(Step step) {
    if (!step.sets()) {
      return List.of();
    }
    return step.name().equals(SettingTexts.ALL)
        ? actual.keySet().stream()
            .filter(name -> !name.matches("role|session_authorization"))
            .toList()
        : List.of(step.name());
  }

  private Change add(Seat seat, String name) {
    Change change = new Change();
    change.seat = seat;
    change.name = name;
    change.earlier = chosen.computeIfAbsent(seat, unused -> new HashMap<>()).put(name, change);
    return change;
  }

  private void know(Change change, String value) {
    change.value = value;
    change.isRead = true;
    if (!change.isLocal) {
      tellSeat(change.seat, change.name);
    }
  }

  private void tellSeat(Seat seat, String name) {
    Change change = lastingOf(seat, name);
    if (seat != owner && change != null && change.isRead) {
      seat.carry(name, change.value);
    } else if (seat != owner) {
      seat.forget(name);
    }
  }

  private Change lastingOf(Seat seat, String name) {
    return newest(chosen.getOrDefault(seat, Map.of()).get(name), one -> !one.isLocal);
  }

  private static Change newest(Change last, Predicate<Change> fits) {
    Change change = last;
    while (change != null && !fits.test(change)) {
      change = change.earlier;
    }
    return change;
  }

  private static String valueOf(Change change) throws SQLException {
    if (!change.isRead) {
      throw new SQLException(change.name + " was replaced before it could be read");
    }
    return change.value;
  }

  private String read(String name, boolean exists) throws SQLException {
    return lacksSnapshot() ? settings().show(name, exists) : settings().read(name);
  }
}
