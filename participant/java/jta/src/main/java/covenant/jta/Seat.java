package covenant.jta;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;

/** One connection of the application, with the settings that it would have without Covenant. */
final class Seat {
  /** Gives the settings of the connection that a seat would work on without Covenant. */
  interface Origin {
    Map<String, String> read() throws SQLException;
  }

  volatile boolean isClosed;

  /** The seat has run a statement that sets nothing, or has had a session of its own. */
  volatile boolean hasWorked;

  /** It has worked in its branch since the last end of a manager's method. */
  boolean hasUncommitted;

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

  private final Map<String, Change> changes = new HashMap<>();

  /** Whether a connection of a framework is this one, behind whatever proxies. */
  boolean isBehind(Connection outer) {
    try {
      return outer.isWrapperFor(Seat.class) && outer.unwrap(Seat.class) == this;
    } catch (SQLException closedAndSoAnother) {
      return false;
    }
  }

  /** The changes that a statement would make. */
  List<Change> changesOf(Scan scan, Sent sent, Settings settings) {
    Object key = scan.work == Scan.Work.NONE || scan.function != null ? sent : new Object();
    List<Change> made = new ArrayList<>();
    (scan.function == null ? scan.sets : Map.of(scan.function + Change.CALL, false))
        .forEach((name, isLocal) -> made.add(new Change(name, isLocal, this, sent, key, settings)));
    for (Change change : made) {
      change.isHooked = isBeingSetUp;
      change.isSetUp = isBeingSetUp || (!hasWorked && change.isLasting());
    }
    return made;
  }

  synchronized void record(Change change) {
    Change last = changes.put(change.name, change);
    change.earlier = last == null ? null : last.kept();
    if (change.name.matches("search_path|database") && change.isLasting()) {
      hasSchemaBySql = !change.sent.isSetter();
    }
  }

  synchronized Map<String, Change> wanted() {
    Map<String, Change> wanted = new HashMap<>();
    changes.forEach((name, last) -> wanted.compute(name, (same, none) -> last.kept()));
    return wanted;
  }

  /** Follows the end of a transaction on a session that it has to itself. */
  synchronized void end(boolean keep) {
    for (Change last : changes.values()) {
      Change change = last;
      for (; change != null && !change.hasEnded; change = change.earlier) {
        change.hasEnded = true;
        change.isDropped |= !keep;
      }
      if (change != null && !change.isDropped && change.isLasting()) {
        change.earlier = null;
      }
    }
  }

  /** Its changes that a session lacks and can get by their statements, oldest first. */
  synchronized List<Change> lacking(Map<String, Change> inForce) {
    return changes.isEmpty()
        ? List.of()
        : wanted().values().stream()
            .filter(one -> one.canRepeat() && !Objects.equals(key(inForce, one.name), one.key))
            .sorted(Comparator.comparingLong(one -> one.time))
            .toList();
  }

  static Object key(Map<String, Change> changes, String name) {
    return changes.containsKey(name) ? changes.get(name).key : null;
  }
}
