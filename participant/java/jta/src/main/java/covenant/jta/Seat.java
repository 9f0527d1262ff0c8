package covenant.jta;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Predicate;

/** One connection of the application, with the settings that it would have without Covenant. */
final class Seat {
  /** Gives the settings of the connection that a seat would work on without Covenant. */
  interface Origin {
    Map<String, String> read() throws SQLException;
  }

  volatile boolean isClosed;

  /** The seat has run a statement that sets nothing, or has had a session of its own. */
  volatile boolean hasWorked;

  /** The time of its first work in its branch since the last end of a manager's method, or 0. */
  long uncommittedAt;

  /** SQL has chosen the schema since the last JDBC setter, so that setter must not be repeated. */
  volatile boolean hasSchemaBySql;

  /** The application's DataSource is choosing this seat's settings right now. */
  volatile boolean isBeingSetUp;

  /** The sharing of the last branch that it has come to. */
  volatile Sharing seatedIn;

  /** The value of {@link Sharing#methods} when the DataSource last set it up. */
  volatile int setUpAt;

  /** Null unless hooks that nobody has seen may have set it up otherwise than that branch. */
  volatile Origin origin;

  private final Map<String, List<Change>> changes = new HashMap<>();

  /** Whether a connection of a framework is this one, behind whatever proxies. */
  boolean isBehind(Connection outer) {
    try {
      return outer.isWrapperFor(Seat.class) && outer.unwrap(Seat.class) == this;
    } catch (SQLException closedAndSoAnother) {
      return false;
    }
  }

  /** Notes what a statement sets. */
  synchronized List<Change> record(Scan scan, Sent sent, Settings settings) {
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

  synchronized Map<String, Change> wanted() {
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

  void worked() {
    uncommittedAt = uncommittedAt == 0 ? Change.tick() : uncommittedAt;
  }

  /** Forgets the changes after a time that the application expects to be undone. */
  synchronized void undo(long time, Predicate<Change> isExpected) {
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
  synchronized void end(boolean keep) {
    for (List<Change> made : changes.values()) {
      made.removeIf(one -> !one.isLasting() || !(keep || one.hasEnded));
      made.subList(0, Math.max(0, made.size() - 1)).clear();
      made.forEach(one -> one.hasEnded = true);
    }
  }

  /** Its changes that a session lacks and can get by their statements, oldest first. */
  synchronized List<Change> lacking(Map<String, Change> inForce) {
    return changes.isEmpty()
        ? List.of()
        : wanted().values().stream()
            .filter(one -> one.canRepeat() && !one.isIn(inForce))
            .sorted(Comparator.comparingLong(one -> one.time))
            .toList();
  }
}
