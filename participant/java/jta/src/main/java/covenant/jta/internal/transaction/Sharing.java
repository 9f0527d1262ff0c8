package covenant.jta.internal.transaction;

import static covenant.jta.internal.settings.Settings.difference;
import static covenant.jta.internal.settings.Settings.is;
import static covenant.jta.internal.settings.Settings.shown;

import covenant.jta.AbortedException;
import covenant.jta.internal.settings.Change;
import covenant.jta.internal.settings.Scan;
import covenant.jta.internal.settings.Seat;
import covenant.jta.internal.settings.Sent;
import covenant.jta.internal.settings.Settings;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.function.Consumer;
import java.util.function.Predicate;

/**
 * Refuses work that would get other settings from a branch's one session than from the connection
 * that it was sent on. It sends nothing until a setting has changed after some work. The caller
 * holds {@link Branch#use}. docs/internals/tenants.md has the steps, which have the same names in
 * all libraries.
 */
public final class Sharing {
  /** A connection of the application that sends work to the branch. */
  public interface Sender {
    Seat seat();

    /** Whether a framework's manager owns it. */
    boolean isFrameworks();

    /** Whether a framework gives it to all code of the thread, and no manager owns it. */
    boolean isBound();
  }

  static final String CURE =
      "use a transaction for each tenant, qualified names, or one connection";
  private static final String HAS_DEFERRED_TRIGGERS =
      "SELECT '', '' FROM pg_trigger JOIN pg_locks ON relation = tgrelid AND pid = pg_backend_pid()"
          + " AND mode = 'RowExclusiveLock' WHERE tgdeferrable AND NOT tgisinternal"
          + " AND tgenabled <> 'D' LIMIT 1";

  private final Branch branch;

  /** Null for a database whose settings are not compared. */
  private final Settings settings;

  public final Map<String, Change> inForce = new HashMap<>();

  /** What the DataSource has set on the branch's connection. Null before the first statement. */
  private Map<String, Change> checkout;

  /** The seat for which the branch's connection was taken, or null. */
  public Seat first;

  /** The application's handle whose own connection the branch has, or null. */
  public Sender lender;

  /** How often a manager's method has begun or ended. */
  public int methods;

  private Seat current;
  private boolean hasHandedOver;
  private boolean hasOthers;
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

  /** When the changes were made that were in force during work with those settings. */
  private final Map<List<Object>, Long> good = new HashMap<>();

  private final Set<Sent> calls = new HashSet<>();
  private final Map<Object, Long> savepoints = new HashMap<>();
  private String lastCall;
  private Set<String> variables;

  Sharing(Branch branch, Settings settings) {
    this.branch = branch;
    this.settings = settings;
  }

  /** Comes before each call that sends something. Without statements it stands for plain work. */
  public void before(Sender sender, List<Sent> statements) throws SQLException {
    if (settings == null) {
      return;
    }
    // Plain work stays off the clock, which all threads share.
    last = statements.isEmpty() ? Long.MAX_VALUE : Change.tick();
    try {
      if (statements.isEmpty()) {
        before(sender, Scan.PLAIN, null);
      }
      for (Sent sent : statements) {
        before(sender, settings.scan(sent), sent);
      }
    } catch (SQLException e) {
      // The transaction had failed before, so the application's statement would get this error.
      if (Branch.sqlState(e).equals("25P02")) {
        throw e;
      }
      throw unread(e);
    }
  }

  private void before(Sender sender, Scan scan, Sent sent) throws SQLException {
    Seat seat = sender.seat();
    for (var one : scan.savepoints) {
      if (one.getKey().equals("savepoint")) {
        savepoint(one.getValue());
      } else if (one.getKey().equals("rollback")) {
        undo(one.getValue(), change -> change.seat == seat && !change.isSetUp);
      }
    }
    // A hook's ping needs no tenant.
    if (scan.sets.isEmpty() && scan.function == null && (!scan.works || seat.isBeingSetUp)) {
      return;
    }
    if (current != null && current != seat) {
      handOver();
      hasOthers = true;
    }
    isDue |= current != seat;
    current = seat;
    if (isDue) {
      repeat(seat);
    }
    learn(scan);
    if (!scan.sets.isEmpty() || (scan.function != null && settings.isSetter(scan.function))) {
      set(sender, scan, sent);
      return;
    }
    work(seat);
    if (scan.function != null && !hasHandedOver) {
      // The catalog is not read for a single connection, so the call counts as a change too.
      lastCall = scan.function;
      good.keySet().removeIf(id -> id.contains(scan.function + Change.CALL));
      calls.add(sent);
      putInForce(sender, seat.record(scan, sent, settings));
    }
  }

  /** A seat with the session to itself gets what it has set on others, or an abort has undone. */
  private void repeat(Seat seat) throws SQLException {
    if (checkout == null) {
      checkout = branch.source.changesOn(branch.connection());
      checkout.forEach(inForce::putIfAbsent);
    }
    for (Change change : hasOthers ? List.<Change>of() : seat.lacking(inForce)) {
      note();
      change.sent.sendOn(branch.connection());
      Change again = change.again();
      again.covered = inForce.put(change.name, again);
    }
  }

  private void handOver() {
    hasUnreadEnd |= current.uncommittedAt != 0;
    turn++;
    hasHandedOver = isDue = true;
    if (current.isClosed && isJta()) {
      // A JTA provider would hand out the same session again.
      current.wanted().values().stream()
          .filter(one -> inForce.get(one.name) == one && !one.isHooked && !one.sent.isSetter())
          .forEach(one -> one.common = one);
    }
  }

  /** Without Covenant, the application would have another connection in the place of this seat. */
  public void renew(Seat seat) {
    first = first == seat ? null : first;
    seat.undo(0, change -> change.isHooked);
    isDue = true;
  }

  public boolean isJta() {
    return branch.source.isJta();
  }

  /** Follows the begin of a manager's method. */
  public void begin() {
    methods++;
    if (current != null) {
      handOver();
    }
  }

  /** Follows the end of a manager's method, which would have committed what came after a time. */
  public void end(long since) {
    methods++;
    if (current == null) {
      return;
    }
    worker = worker == 0 && current.uncommittedAt != 0 ? turn : worker;
    handOver();
    current.uncommittedAt = 0;
    forEachSince(since, change -> change.hasEnded = true);
  }

  private void forEachSince(long time, Consumer<Change> action) {
    for (Change top : inForce.values()) {
      for (Change change = top; change != null && change.time > time; change = change.covered) {
        action.accept(change);
      }
    }
  }

  /** Reads the catalog if a call matters now, and completes earlier readings with new variables. */
  private void learn(Scan scan) throws SQLException {
    if (hasHandedOver
        && (scan.function != null
            || (isDue && inForce.values().stream().anyMatch(Change::isCall)))) {
      settings.readCatalog(branch.connection());
    }
    if (hasHandedOver && lastCall != null && settings.isSetter(lastCall)) {
      // No reading preceded it, so the settings of the work before it are not known.
      worked = null;
      worker = 0;
      isUnread = false;
    }
    lastCall = null;
    if (variables != settings.variables) {
      variables = settings.variables;
      isDue = true;
      if (worked != null) {
        Map<String, String> now = read();
        now.keySet().retainAll(variables);
        now.keySet().removeAll(worked.keySet());
        worked.putAll(now);
        ended.forEach(one -> one.putAll(now));
      }
    }
  }

  private void set(Sender sender, Scan scan, Sent sent) throws SQLException {
    Seat seat = sender.seat();
    // A call that has run before may be the first of several that set a connection up.
    if (scan.works && (scan.function == null || calls.add(sent))) {
      checkOwn(seat, scan.setsFirst ? scan.sets.keySet() : Set.of());
    }
    if (scan.works || !scan.sets.keySet().stream().allMatch(name -> isRepeat(name, sent))) {
      note();
    }
    if (scan.works) {
      seat.worked();
    }
    putInForce(sender, seat.record(scan, sent, settings));
  }

  private boolean isRepeat(String name, Sent sent) {
    Change old = inForce.get(name);
    return old != null
        && old.key.equals(sent)
        && inForce.values().stream().noneMatch(one -> one.time >= old.time && one.mayOverlap(old));
  }

  private void putInForce(Sender sender, List<Change> changes) {
    boolean isForAll = !sender.seat().isBeingSetUp && sender.isBound();
    for (Change change : changes) {
      change.covered = inForce.put(change.name, change);
      change.common = isForAll ? change : change.covered == null ? null : change.covered.forAll();
    }
    isDue = true;
  }

  /** Reads the settings of the work so far, because they are about to change. */
  private void note() throws SQLException {
    isContested |= worker != 0 && worker != turn;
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
      compare(worked, read(), "earlier work had", Set.of());
    } else if (!isUnread) {
      good.clear();
    }
    isUnread = seat.hasWorked = true;
    seat.worked();
    if (isDue) {
      checkOwn(seat, Set.of());
      inForce.values().forEach(change -> good.put(change.id(), change.time));
      isDue = false;
    }
  }

  private void checkOwn(Seat seat, Set<String> excused) throws SQLException {
    Map<String, Change> wanted = new HashMap<>(seat == first ? checkout : Map.of());
    inForce.forEach((name, change) ->
        wanted.compute(name, (same, old) -> change.forAll() == null ? old : change.forAll()));
    wanted.putAll(seat.wanted());
    Map<String, Change> all = new HashMap<>(inForce);
    all.putAll(wanted);
    Map<List<Object>, Long> times = new HashMap<>();
    inForce.values().forEach(change -> times.put(change.id(), change.time));
    for (Change change : all.values()) {
      boolean isWanted = wanted.containsKey(change.name);
      boolean isOwn =
          isWanted
              ? change.isAmong(times, wanted.values())
                  || (isUnread && change.isAmong(good, wanted.values()))
              : seat.origin != null;
      if (!isOwn && !excused.contains(change.name) && change.isReal()) {
        String state =
            change.isCall() ? "a setting is that of " + change.sent : is(change.name, read());
        String own = isWanted ? "has run " + change.sent : "has the pool's default";
        throw refusal(
            (isWanted && change.isCall() ? "a setting differs" : state)
                + " from other work, but this connection "
                + own);
      }
    }
    if (seat.origin != null) {
      compare(seat.origin.read(), read(), "this connection has", wanted.keySet());
    }
  }

  private Map<String, String> read() throws SQLException {
    return settings.read(branch.connection());
  }

  private void compare(
      Map<String, String> right, Map<String, String> now, String whose, Set<String> excused) {
    for (String name : difference(right, now)) {
      if (!excused.contains(name)) {
        throw refusal("%s, but %s %s".formatted(is(name, now), whose, shown(right.get(name))));
      }
    }
  }

  private AbortedException refusal(String why) {
    return branch.state.fail(Settings.refusal(branch.name, why, CURE, null));
  }

  private AbortedException unread(SQLException e) {
    String why = "the settings could not be compared (" + e.getMessage() + ")";
    return branch.errors.explain(
        branch.isBroken(e) ? e : Settings.refusal(branch.name, why, CURE, e));
  }

  /** Notes a savepoint. The key of a child's is its depth. */
  public void savepoint(Object key) {
    savepoints.put(key, Change.tick());
  }

  /** Follows a rollback to a savepoint. A seat still wants a change unless it expects that. */
  public void undo(Object key, Predicate<Change> isExpected) {
    if (settings != null && !settings.isMysql && savepoints.containsKey(key)) {
      takeBack(savepoints.get(key), isExpected);
    }
  }

  /** The last call has failed, and so has set nothing. */
  public void failed() {
    takeBack(last, change -> true);
  }

  private void takeBack(long time, Predicate<Change> isExpected) {
    for (Change top : List.copyOf(inForce.values())) {
      Change change = top;
      for (; change != null && change.time > time; change = change.covered) {
        change.seat.undo(time, isExpected);
        good.remove(change.id());
        isDue = true;
      }
      Change left = change;
      inForce.compute(top.name, (name, old) -> left);
      if (!top.isIn(inForce) && top.isReal()) {
        isUnread = hasUnreadEnd = false;
      }
    }
    if (current != null) {
      current.undo(time, isExpected);
    }
  }

  /** Refuses a commit that would give deferred triggers the settings of other work. */
  public void beforeCommit() {
    if (ended.isEmpty() || settings.isMysql) {
      return;
    }
    try {
      branch.checkStatements();
      Map<String, String> now = read();
      var other = ended.stream().filter(one -> !difference(one, now).isEmpty()).findFirst();
      if (other.isPresent()
          && !Settings.pairs(branch.connection(), HAS_DEFERRED_TRIGGERS).isEmpty()) {
        compare(other.get(), now, "the deferred triggers of earlier work need", Set.of());
      }
    } catch (SQLException e) {
      throw Branch.sqlState(e).equals("25P02") ? branch.errors.explain(e) : unread(e);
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
    boolean isHeld = lender != null && !lender.isFrameworks() && !lender.seat().isClosed;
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
    Map<String, Change> own = lender == null ? Map.of() : lender.seat().wanted();
    boolean hasFailed = hasRolledBack && branch.state.isDoomed();
    return inForce.values().stream()
        .filter(one -> one.time > openedAt && !checkout.containsValue(one))
        .filter(one -> !own.containsKey(one.name) || (hasFailed && !isHeld))
        .anyMatch(one ->
            isHeld
                ? !(one.isHooked && good.containsKey(one.id()))
                : !one.isHooked && (hasFailed || !one.seat.isClosed));
  }
}
