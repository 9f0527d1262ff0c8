package covenant.jta.internal.settings;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Predicate;

/** One connection of the application, with the settings that it would have without Covenant. */
public final class Seat {
  /** Gives the settings of the connection that a seat would work on without Covenant. */
  public interface Origin {
    Map<String, String> read() throws SQLException;
  }

  public volatile boolean isClosed;

  /** The seat has run a statement that sets nothing, or has had a session of its own. */
  public volatile boolean hasWorked;

  /** The time of its first work in its branch since the last end of a manager's method, or 0. */
  public long uncommittedAt;

  /** SQL has chosen the schema since the last JDBC setter, so that setter must not be repeated. */
  public volatile boolean hasSchemaBySql;

  /** The application's DataSource is choosing this seat's settings right now. */
  public volatile boolean isBeingSetUp;

  /** The sharing of the last branch that it has come to. */
  public volatile Object seatedIn;

  /**
   * How often a manager's method had begun or ended in that branch when the DataSource last set it
   * up.
   */
  public volatile int setUpAt;

  /** Null unless hooks that nobody has seen may have set it up otherwise than that branch. */
  public volatile Origin origin;

  private final Map<String, List<Change>> changes = new HashMap<>();

  /** Whether a connection of a framework is this one, behind whatever proxies. */
  public boolean isBehind(Connection outer) {
    try {
      return outer.isWrapperFor(Seat.class) && outer.unwrap(Seat.class) == this;
    } catch (SQLException closedAndSoAnother) {
      return false;
    }
  }

  /** Notes what a statement sets. */
  public synchronized List<Change> record(Scan scan, Sent sent, Settings settings) {
    Object key = scan.works && !scan.sets.isEmpty() ? new Object() : sent;
    Map<String, Boolean> sets = new HashMap<>(scan.sets);
    if (scan.function != null) {
      sets.put(scan.function + Change.CALL, false);
    }
    List<Change> made = new ArrayList<>();
    sets.forEach((name, isLocal) -> made.add(new Change(name, isLocal, this, sent, key, settings)));
    for (Change change : made) {
      change.isHooked = isBeingSetUp;
      change.isSetUp = isBeingSetUp || (!hasWorked && change.isLasting());
      changes.computeIfAbsent(change.name, name -> new ArrayList<>()).add(change);
      if (change.name.matches("search_path|database") && change.isLasting()) {
        hasSchemaBySql = !sent.isSetter();
      }
    }
    return made;
  }

  public synchronized Map<String, Change> wanted() {
    Map<String, Change> wanted = new HashMap<>();
    changes.forEach((name, made) -> {
      for (int at = made.size() - 1; at >= 0 && !wanted.containsKey(name); at--) {
        if (made.get(at).isLasting() || !made.get(at).hasEnded) {
          wanted.put(name, made.get(at));
        }
      }
    });
    return wanted;
  }

  public void worked() {
    uncommittedAt = uncommittedAt == 0 ? Change.tick() : uncommittedAt;
  }

  /** Forgets the changes after a time that the application expects to be undone. */
  public synchronized void undo(long time, Predicate<Change> isExpected) {
    uncommittedAt = time > 0 && uncommittedAt > time ? 0 : uncommittedAt;
    for (List<Change> made : changes.values()) {
      for (int at = made.size() - 1; at >= 0 && made.get(at).time > time; at--) {
        if (isExpected.test(made.get(at))) {
          made.remove(at);
        }
      }
    }
  }

  /** Follows the end of a transaction on a session that it has to itself. */
  public synchronized void end(boolean keep) {
    for (List<Change> made : changes.values()) {
      made.removeIf(one -> !one.isLasting() || !(keep || one.hasEnded));
      made.subList(0, Math.max(0, made.size() - 1)).clear();
      made.forEach(one -> one.hasEnded = true);
    }
  }

  /** Its changes that a session lacks and can get by their statements, oldest first. */
  public synchronized List<Change> lacking(Map<String, Change> inForce) {
    return changes.isEmpty()
        ? List.of()
        : wanted().values().stream()
            .filter(one -> one.canRepeat() && !one.isIn(inForce))
            .sorted(Comparator.comparingLong(one -> one.time))
            .toList();
  }
}
