package covenant.jta.internal.transaction;

import java.sql.SQLException;

/**
 * Tracks a branch's announcement: the statements that give its session the open flag, the timeouts
 * and the label of a global transaction. A rollback to a savepoint may undo them.
 */
public final class Told {
  /** Each level includes the ones before it. */
  private enum Level {
    NOTHING,
    /** PostgreSQL's setting covenant.branch, which is gone after a COMMIT or a ROLLBACK. */
    OPEN_FLAG,
    TIMEOUTS,
    GLOBAL
  }

  private final Branch branch;
  private Level now = Level.NOTHING;

  /** The level that was reached before any savepoint, so that no rollback to one undoes it. */
  private Level lasting = Level.NOTHING;

  private boolean hasSavepoint;

  Told(Branch branch) {
    this.branch = branch;
  }

  boolean isBehind() {
    return now != due();
  }

  /** Sends the announcement if it is out of date, and the open branch can take a statement. */
  void catchUp() throws SQLException {
    Level due = due();
    if (now == due || !branch.isOpen) {
      return;
    }
    long began = System.nanoTime();
    if (branch.sendAnnouncement()) {
      branch.source.noteAnnouncement(System.nanoTime() - began);
      now = due;
      lasting = hasSavepoint ? lasting : due;
    }
  }

  private Level due() {
    State state = branch.state;
    if (state.isCoordinated()) {
      return Level.GLOBAL;
    }
    if (state.hasDeadline() || state.hasLockTimeout()) {
      return Level.TIMEOUTS;
    }
    return branch.isUnwrapped ? Level.OPEN_FLAG : Level.NOTHING;
  }

  public boolean hasOpenFlag() {
    return now != Level.NOTHING;
  }

  /** Whether the open flag was set after a savepoint, so that a rollback to that may remove it. */
  public boolean hasLateOpenFlag() {
    return hasOpenFlag() && lasting == Level.NOTHING;
  }

  void beforeSavepoint() {
    hasSavepoint = true;
  }

  public boolean mayBeUndone() {
    return lasting != due();
  }

  void rolledBack() {
    now = lasting;
  }
}
