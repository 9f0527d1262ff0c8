package covenant.jta;

import java.sql.SQLException;

/** What a branch's session has been told about its transaction, and what a rollback may undo. */
final class Told {
  /** Each level includes the ones before it. */
  private enum Level {
    NOTHING,
    /** PostgreSQL's setting covenant.branch. It ends with the transaction, so it shows a commit. */
    OPEN_FLAG,
    TIMEOUTS,
    GLOBAL
  }

  private final Branch branch;
  private Level now = Level.NOTHING;

  /** What was told before any savepoint, so that no rollback undoes it. */
  private Level lasting = Level.NOTHING;

  private boolean hasSavepoint;

  Told(Branch branch) {
    this.branch = branch;
  }

  boolean isBehind() {
    return now != due();
  }

  /** Tells an open session what it does not know yet, if it can take a statement. */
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

  boolean hasOpenFlag() {
    return now != Level.NOTHING;
  }

  boolean hasLateOpenFlag() {
    return hasOpenFlag() && lasting == Level.NOTHING;
  }

  void beforeSavepoint() {
    hasSavepoint = true;
  }

  boolean mayBeUndone() {
    return lasting != due();
  }

  void rolledBack() {
    now = lasting;
  }
}
