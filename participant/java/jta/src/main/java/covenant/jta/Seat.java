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

  /** It has run a statement that sets nothing, or had a session of its own. */
  volatile boolean hasWorked;

  /** SQL has chosen its schema since the last setter, which must not be repeated then. */
  volatile boolean hasSchemaBySql;

  /** The application's DataSource is choosing its settings. */
  volatile boolean isBeingSetUp;

  /** What another connection of its DataSource has, until its first statement. Else null. */
  volatile PoolHooks.Origin origin;

  /** The transaction that the application takes it to be in. */
  volatile DeferredChecks.Turn turn = new DeferredChecks.Turn();

  /** What it has set on the session that it has to itself. */
  private final Set<String> onOwn = new HashSet<>();

  /** The values that it must get on its next session. */
  private final Map<String, String> carried = new HashMap<>();

  /** What its own session had before it got those. */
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

  /** Learns from a call that has succeeded. */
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

  /** Reads what it has set on its own session, before another one takes that one's place. */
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

  /** Gives its own session what it carries. Unless that is idle, a rollback may yet undo it. */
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
