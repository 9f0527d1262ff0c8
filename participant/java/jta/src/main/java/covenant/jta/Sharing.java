package covenant.jta;

import static covenant.jta.Seat.key;
import static covenant.jta.Settings.difference;
import static covenant.jta.Settings.is;
import static covenant.jta.Settings.shown;

import covenant.jta.Scan.Work;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.TreeSet;
import java.util.WeakHashMap;
import java.util.function.Consumer;
import java.util.function.Predicate;

/**
 * Refuses work that would get other settings from a branch's one session than from the connection
 * that it was sent on. It sends nothing until a setting has changed after some work. The caller
 * holds {@link Branch#use}. docs/internals/tenants.md has the steps, which have the same names in
 * all libraries.
 */
final class Sharing {
  static final String CURE =
      "use a transaction for each tenant, qualified names, or one connection";
  private static final String HAS_DEFERRED_TRIGGERS =
      "SELECT '', '' FROM pg_trigger JOIN pg_locks ON relation = tgrelid AND pid = pg_backend_pid()"
          + " AND mode = 'RowExclusiveLock' WHERE tgdeferrable AND NOT tgisinternal"
          + " AND tgenabled <> 'D' LIMIT 1";

  private final Branch branch;

  /** Null for a database whose settings are not compared. */
  private final Settings settings;

  final Map<String, Change> inForce = new HashMap<>();

  /** What the DataSource has set on the branch's connection. Null before the first statement. */
  private Map<String, Change> checkout;

  /** The changes that hold for all seats, because the transaction has no other session in JTA. */
  private final Map<String, Change> common = new HashMap<>();

  /** The seat for which the branch's connection was taken, or null. */
  Seat first;

  /** The application's handle whose own connection the branch has, or null. */
  Handle lender;

  /** How often a manager's method has begun or ended. */
  int methods;

  private Seat current;
  private boolean hasHandedOver;
  private boolean hasSeveralSeats;
  private final long openedAt = Change.tick();
  private long turn = openedAt;
  private long last = openedAt;

  /** The first turn that has worked, or 0. */
  private long worker;

  /** A later turn has changed a setting, so all further work must have {@link #worked}. */
  private boolean isContested;

  /** The settings of the work so far, as of the last reading. */
  private Map<String, String> worked;

  /** The session still has the settings of the last work. */
  private boolean isUnread;

  /** The settings with which turns have left uncommitted work. */
  private final List<Map<String, String>> ended = new ArrayList<>();

  private boolean hasUnreadEnd;
  private boolean isDue;

  /** What each seat wanted when it last worked. For those names, {@link #worked} is enough. */
  private final Map<Seat, Map<String, Change>> checked = new WeakHashMap<>(2);

  private final Map<Object, Long> savepoints = new HashMap<>();
  private String lastCall;
  private Set<String> variables;

  Sharing(Branch branch, Settings settings) {
    this.branch = branch;
    this.settings = settings;
  }

  /** Comes before each call that sends something. Without statements it stands for plain work. */
  void before(Handle handle, List<Sent> statements) throws SQLException {
    if (settings == null) {
      return;
    }
    // Plain work stays off the clock, which all threads share.
    last = statements.isEmpty() ? Long.MAX_VALUE : Change.tick();
    try {
      if (statements.isEmpty()) {
        before(handle, Scan.PLAIN, null);
      }
      for (Sent sent : statements) {
        before(handle, settings.scan(sent), sent);
      }
    } catch (SQLException e) {
      // The transaction had failed before, so the application's statement would get this error.
      if (Branch.sqlState(e).equals("25P02")) {
        throw e;
      }
      throw unread(e);
    }
  }

  private void before(Handle handle, Scan scan, Sent sent) throws SQLException {
    Seat seat = handle.seat;
    if (scan.savepoint != null && scan.rollsBack) {
      undo(scan.savepoint, change -> change.seat == seat);
    } else if (scan.savepoint != null) {
      savepoint(scan.savepoint);
    }
    // A hook's ping needs no tenant.
    if (!scan.maySet() && (scan.work == Work.NONE || seat.isBeingSetUp)) {
      return;
    }
    handOver(seat);
    learnVariables();
    if (lastCall != null && hasHandedOver && isSetter(lastCall + Change.CALL)) {
      // No reading preceded it, so the settings of the work before it are not known.
      worked = null;
      worker = 0;
      forget();
    }
    lastCall = null;
    if (scan.function != null && !hasHandedOver && !settings.isSetter(scan.function)) {
      // The catalog is not read for a single connection, so the call counts as both.
      work(seat);
      putInForce(handle, seat.changesOf(scan, sent, settings));
      lastCall = scan.function;
    } else if (scan.function == null ? scan.maySet() : isSetter(scan.function + Change.CALL)) {
      set(handle, scan, sent);
    } else {
      work(seat);
    }
  }

  private void handOver(Seat seat) throws SQLException {
    if (checkout == null) {
      checkout = branch.source.hooks.changesOn(branch.connection());
      checkout.forEach(inForce::putIfAbsent);
    }
    if (current != null && current != seat) {
      endTurn();
      hasSeveralSeats = true;
    }
    isDue |= current != seat;
    current = seat;
    for (Change change : hasSeveralSeats ? List.<Change>of() : seat.lacking(inForce)) {
      // It has the session to itself, so it gets what it has set on others, or an abort has undone.
      change.sent.sendOn(branch.connection());
      change.time = Change.tick();
      change.isSetUp = true;
      change.covered = inForce.put(change.name, change);
    }
  }

  private void endTurn() {
    hasUnreadEnd |= current.hasUncommitted;
    turn++;
    hasHandedOver = isDue = true;
    if (current.isClosed && isJta()) {
      // A JTA provider would hand out the same session again.
      current.wanted().values().stream()
          .filter(one -> inForce.get(one.name) == one && !one.isHooked && !one.sent.isSetter())
          .forEach(one -> common.put(one.name, one));
    }
  }

  /** Without Covenant, the application would have another connection in the place of this seat. */
  void renew(Seat seat) {
    first = first == seat ? null : first;
    seat.wanted().values().forEach(change -> change.isDropped |= change.isHooked);
    checked.remove(seat);
    isDue = true;
  }

  boolean isJta() {
    return branch.source.transactions.connectionHook == null;
  }

  /** Follows the begin of a manager's method. */
  void begin() {
    methods++;
    if (current != null) {
      endTurn();
    }
  }

  /** Follows the end of a manager's method, which would have committed what came after a time. */
  void end(long since) {
    methods++;
    if (current == null) {
      return;
    }
    worker = worker == 0 && current.hasUncommitted ? turn : worker;
    endTurn();
    current.hasUncommitted = false;
    forEachSince(since, change -> change.hasEnded = true);
    common.replaceAll((name, change) -> change.time > since ? change.earlier : change);
    common.values().removeIf(change -> change == null || change.time > since);
  }

  private void forEachSince(long time, Consumer<Change> action) {
    for (Change top : inForce.values()) {
      for (Change change = top; change != null && change.time > time; change = change.covered) {
        action.accept(change);
      }
    }
  }

  /** Completes earlier readings with the variables that were not known then. */
  private void learnVariables() throws SQLException {
    if (variables != settings.variables) {
      variables = settings.variables;
      isDue = true;
      checked.keySet().removeIf(seat -> seat.origin != null);
      List<Map<String, String>> readings = new ArrayList<>(ended);
      readings.add(worked);
      readings.removeIf(one -> one == null || one.keySet().containsAll(variables));
      Map<String, String> now = readings.isEmpty() ? null : read();
      for (Map<String, String> one : readings) {
        variables.stream()
            .filter(name -> !one.containsKey(name))
            .forEach(name -> one.put(name, now.get(name)));
      }
    }
  }

  private void set(Handle handle, Scan scan, Sent sent) throws SQLException {
    Seat seat = handle.seat;
    if (scan.work == Work.BEFORE) {
      // What has followed the same statement in an earlier turn may be set up next in this one.
      var same = inForce.values().stream().filter(one -> one.key.equals(sent));
      checkOwn(seat, same.mapToLong(one -> one.time).min().orElse(Long.MAX_VALUE));
    }
    List<Change> changes = seat.changesOf(scan, sent, settings);
    if (!changes.stream().allMatch(this::isRepeat)) {
      note();
      isContested |= worker != 0 && worker != turn;
    }
    putInForce(handle, changes);
    seat.hasUncommitted |= scan.work != Work.NONE;
    if (scan.work == Work.AFTER) {
      checkOwn(seat, Long.MAX_VALUE);
    }
  }

  private boolean isRepeat(Change change) {
    Change old = inForce.get(change.name);
    return old != null
        && old.key.equals(change.key)
        && inForce.values().stream()
            .filter(one -> one.time > old.time && !one.key.equals(old.key))
            .noneMatch(one -> change.isOpaque() || one.isOpaque());
  }

  private void putInForce(Handle handle, List<Change> changes) {
    boolean isForAll = !handle.seat.isBeingSetUp && branch.source.hooks.isBound(handle);
    for (Change change : changes) {
      handle.seat.record(change);
      change.covered = inForce.put(change.name, change);
      if (isForAll) {
        common.put(change.name, change);
      }
    }
    isDue = true;
  }

  /** Reads the settings of the work so far, because they are about to change. */
  private void note() throws SQLException {
    if (isUnread || hasUnreadEnd) {
      Map<String, String> now = read();
      worked = isUnread ? now : worked;
      if (hasUnreadEnd && !ended.contains(now)) {
        ended.add(now);
      }
      isUnread = hasUnreadEnd = false;
    }
  }

  private void work(Seat seat) throws SQLException {
    // In JTA a mapper takes a connection for each statement, and may look its tenant up first.
    worker = worker != 0 || (isJta() && inForce.isEmpty()) ? worker : turn;
    if (!isUnread && isContested && worked != null) {
      compare(worked, read(), "earlier work had", name -> true);
    } else if (!isUnread) {
      checked.clear();
    }
    isUnread = seat.hasUncommitted = seat.hasWorked = true;
    if (isDue) {
      checkOwn(seat, Long.MAX_VALUE);
      checked.put(seat, wanted(seat));
      isDue = false;
    }
  }

  private Map<String, Change> wanted(Seat seat) {
    Map<String, Change> wanted = new HashMap<>(seat == first ? checkout : Map.of());
    common.forEach((name, change) ->
        wanted.compute(name, (same, old) -> change.kept() == null ? old : change.kept()));
    wanted.putAll(seat.wanted());
    return wanted;
  }

  private boolean isSetter(String name) throws SQLException {
    String function = Change.functionOf(name);
    if (function != null) {
      settings.readCatalog(branch.connection());
    }
    return function == null || settings.isSetter(function);
  }

  /** Refuses work if the session has something from before a time that the seat would not have. */
  private void checkOwn(Seat seat, long until) throws SQLException {
    Map<String, Change> known = isUnread ? checked.get(seat) : null;
    Set<String> doubtful = new TreeSet<>();
    for (String name : doubtful(seat, known, until)) {
      // Only the catalog tells which calls last.
      if (isSetter(name) && doubtful(seat, known, until).contains(name)) {
        doubtful.add(name);
      }
    }
    boolean isNew = seat.origin != null && known == null;
    if (doubtful.isEmpty() && !isNew) {
      return;
    }
    Map<String, Change> wanted = wanted(seat);
    Map<String, String> now = read();
    List<Change> foreign = doubtful.stream().map(inForce::get).filter(Objects::nonNull).toList();
    for (Change own : wanted.values()) {
      boolean isCovered =
          (known == null || !own.key.equals(key(known, own.name)))
              && foreign.stream()
                  .anyMatch(one -> one.time > own.time && (own.isOpaque() || one.isOpaque()));
      if (doubtful.contains(own.name) || (isCovered && isSetter(own.name))) {
        String what = own.isOpaque() ? "a setting has changed" : is(own.name, now);
        throw refusal(what + ", but its connection has run " + own.sent);
      }
    }
    boolean isAll = isNew || foreign.stream().anyMatch(Change::isOpaque);
    Predicate<String> counts =
        name -> !wanted.containsKey(name) && (isAll || doubtful.contains(name));
    var chosen = new TreeSet<>(now.keySet());
    // MySQL always has a database, and its drivers change the mode.
    chosen.removeIf(name ->
        now.get(name) == null
            || !counts.test(name)
            || (name.matches("database|sql_mode") && !doubtful.contains(name)));
    if (seat.origin == null && chosen.isEmpty() && foreign.stream().allMatch(Change::isOpaque)) {
      return;
    }
    Map<String, String> origin =
        seat.origin != null ? seat.origin.read() : branch.source.hooks.ask();
    if (origin == null) {
      String name = chosen.isEmpty() ? doubtful.iterator().next() : chosen.first();
      throw refusal(is(name, now) + " from earlier work, but its connection has not set it");
    }
    compare(origin, now, "its connection has", counts);
  }

  private Set<String> doubtful(Seat seat, Map<String, Change> known, long until) {
    Map<String, Change> wanted = wanted(seat);
    Set<String> names = new TreeSet<>(inForce.keySet());
    names.addAll(wanted.keySet());
    names.removeIf(name ->
        Objects.equals(key(inForce, name), key(wanted, name))
            || (inForce.containsKey(name) && inForce.get(name).time >= until)
            || (known != null && Objects.equals(key(known, name), key(wanted, name))));
    return names;
  }

  private Map<String, String> read() throws SQLException {
    return settings.read(branch.connection());
  }

  private void compare(
      Map<String, String> right, Map<String, String> now, String whose, Predicate<String> counts) {
    for (String name : difference(right, now)) {
      if (counts.test(name)) {
        throw refusal("%s, but %s %s".formatted(is(name, now), whose, shown(right.get(name))));
      }
    }
  }

  private AbortedException refusal(String why) {
    return branch.state.fail(Settings.refusal(branch.name, why, CURE, null));
  }

  private AbortedException unread(SQLException e) {
    String why = "the settings could not be compared (" + e.getMessage() + ")";
    return branch.explain(branch.isBroken(e) ? e : Settings.refusal(branch.name, why, CURE, e));
  }

  /** Notes a savepoint. The key of a child's is its depth. */
  void savepoint(Object key) {
    savepoints.put(key, Change.tick());
  }

  /** Follows a rollback to a savepoint. A seat still wants a change unless it expects that. */
  void undo(Object key, Predicate<Change> isExpected) {
    if (settings != null && !settings.isMysql && savepoints.containsKey(key)) {
      takeBack(savepoints.get(key), isExpected);
    }
  }

  /** The last call has failed, and so has set nothing. */
  void failed() {
    takeBack(last, change -> true);
  }

  private void takeBack(long time, Predicate<Change> isExpected) {
    forEachSince(time, change -> change.isDropped |= isExpected.test(change));
    for (Change top : List.copyOf(inForce.values())) {
      Change change = top;
      while (change != null && change.time > time) {
        change = change.covered;
        isDue = true;
      }
      Change left = change;
      inForce.compute(top.name, (name, old) -> left);
      boolean isReal = !top.name.endsWith(Change.CALL) || settings.mayHaveSetters();
      if (!top.key.equals(key(inForce, top.name)) && isReal) {
        hasUnreadEnd = false;
        forget();
      }
    }
  }

  private void forget() {
    isUnread = false;
    checked.clear();
  }

  /** Refuses a commit that would give deferred triggers the settings of other work. */
  void beforeCommit() {
    if (ended.isEmpty() || settings.isMysql) {
      return;
    }
    try {
      branch.checkStatements();
      Map<String, String> now = read();
      var other = ended.stream().filter(one -> !difference(one, now).isEmpty()).findFirst();
      if (other.isPresent()
          && !Settings.pairs(branch.connection(), HAS_DEFERRED_TRIGGERS).isEmpty()) {
        compare(other.get(), now, "the deferred triggers of earlier work need", name -> true);
      }
    } catch (SQLException e) {
      throw Branch.sqlState(e).equals("25P02") ? branch.explain(e) : unread(e);
    }
  }

  /**
   * Follows the end of the transaction. It returns whether the connection keeps a setting that the
   * application will not reset on it, so that it must be closed.
   */
  boolean isSpoiled(boolean hasRolledBack) {
    if (inForce.isEmpty()) {
      return false;
    }
    boolean isVerified = isUnread && lender != null && checked.containsKey(lender.seat);
    boolean isHeld = lender != null && !lender.isFrameworks && !lender.seat.isClosed;
    forEachSince(0, change -> change.hasEnded = true);
    if (hasRolledBack && !settings.isMysql) {
      takeBack(openedAt, change -> !change.isSetUp);
    }
    inForce.replaceAll((name, change) -> {
      Change lasting = change;
      while (lasting != null && !lasting.isLasting()) {
        lasting = lasting.covered;
      }
      return lasting;
    });
    inForce.values().removeIf(Objects::isNull);
    Map<String, Change> own = lender == null ? Map.of() : lender.seat.wanted();
    boolean hasFailed = hasRolledBack && branch.state.isDoomed();
    return inForce.values().stream()
        .filter(one -> one.time > openedAt && !checkout.containsValue(one))
        .filter(one -> !own.containsKey(one.name) || (hasFailed && !isHeld))
        .anyMatch(one -> isHeld ? !isVerified : !one.isHooked && (hasFailed || !one.seat.isClosed));
  }
}
