package covenant.jta;

import covenant.jta.SettingTexts.Action;
import covenant.jta.SettingTexts.Step;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;

/**
 * A seat is one connection of the application, which may share a branch's session with other seats.
 * It remembers the connection's lasting settings, and carries them from session to session.
 */
final class Seat {
  volatile boolean isClosed;

  /** The seat has run a statement that sets nothing, or has had a session of its own. */
  volatile boolean hasWorked;

  /** SQL has chosen the schema since the last JDBC setter, so that setter must not be repeated. */
  volatile boolean hasSchemaBySql;

  /** The application's DataSource is choosing this seat's settings right now. */
  volatile boolean isBeingSetUp;

  /** The settings that the DataSource chooses, until the first statement gets them. Else null. */
  volatile PoolHooks.Origin origin;

  /** The transaction that the application believes this seat to be in. */
  volatile DeferredChecks.Turn turn = new DeferredChecks.Turn();

  /** The names of the settings that the seat has changed on the session that it has to itself. */
  private final Set<String> onOwn = new HashSet<>();

  /** By name, the values that the seat must get on its next session. */
  private final Map<String, String> carried = new HashMap<>();

  /** By name, what the seat's own session had before it got the carried values. */
  private final Map<String, String> found = new HashMap<>();

  synchronized Set<String> onOwn() {
    return Set.copyOf(onOwn);
  }

  synchronized Map<String, String> carried() {
    return carried.isEmpty() ? Map.of() : new HashMap<>(carried);
  }

  synchronized void carry(String name, String value) {
    carried.put(name, value);
  }

  synchronized void forget(String name) {
    carried.remove(name);
  }

  /** Takes back what {@link #unpack} has written, before the session returns to its pool. */
  void leave(Handle handle) throws SQLException {
    Map<String, String> values;
    synchronized (this) {
      values = new HashMap<>(found);
      found.clear();
      onOwn.clear();
    }
    if (!values.isEmpty() && !handle.own.isClosed()) {
      if (!handle.own.getAutoCommit()) {
        handle.own.rollback();
      }
      handle.settings().write(values, false);
      handle.settings().commit();
    }
  }

  /** Notes which settings a successful call has changed. */
  synchronized void ran(List<Step> steps, boolean isSql, boolean isOnOwn) {
    for (Step step : steps) {
      String name = step.name();
      if (step.action() != Action.SET) {
        continue;
      }
      if (name.equals("search_path") || name.equals("database")) {
        hasSchemaBySql = isSql;
      }
      if (isOnOwn && !name.equals(SettingTexts.ALL)) {
        onOwn.add(name);
        carried.remove(name);
      }
    }
  }

  /** Reads the settings of the seat's own session, to carry them to the one that replaces it. */
  void pack(Handle handle, boolean isIdle) throws SQLException {
    for (String name : onOwn()) {
      if (!carried().containsKey(name)) {
        carry(name, handle.settings().read(name));
        if (isIdle) {
          handle.settings().commit();
        }
      }
    }
  }

  /** Writes the carried values to the own session. If it is not idle, a rollback may undo them. */
  void unpack(Handle handle, boolean isIdle) throws SQLException {
    Map<String, String> values = carried();
    if (values.isEmpty()) {
      return;
    }
    Settings settings = handle.settings();
    for (String name : values.keySet()) {
      if (!onOwn().contains(name) && !found.containsKey(name)) {
        found.put(name, settings.read(name));
      }
    }
    settings.write(values, false);
    if (isIdle || settings.isMysql()) {
      settings.commit();
      synchronized (this) {
        onOwn.addAll(values.keySet());
        carried.clear();
      }
    }
  }
}
