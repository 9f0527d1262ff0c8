package covenant.jta;

/** What a branch's session has been told about its transaction, and what a rollback may undo. */
final class Told {
  /** Each level includes the ones before it. */
  enum Level {
    NOTHING,
    /** In PostgreSQL, a setting that ends with the transaction, and so shows a hidden commit. */
    MARK,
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

  /** What the session should know, or null if it does. */
  Level lacking() {
    Level due = due();
    return now == due ? null : due;
  }

  private Level due() {
    State state = branch.state;
    if (state.isCoordinated()) {
      return Level.GLOBAL;
    }
    if (state.hasDeadline() || state.hasLockTimeout()) {
      return Level.TIMEOUTS;
    }
    return branch.isUnwrapped ? Level.MARK : Level.NOTHING;
  }

  void sent(Level level) {
    now = level;
    lasting = hasSavepoint ? lasting : level;
  }

  boolean hasMark() {
    return now != Level.NOTHING;
  }

  boolean hasLateMark() {
    return hasMark() && lasting == Level.NOTHING;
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
