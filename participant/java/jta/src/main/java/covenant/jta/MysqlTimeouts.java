package covenant.jta;

import java.sql.SQLException;

/** Lowers the timeouts of a session in MySQL or MariaDB, and restores them. */
final class MysqlTimeouts {
  private final Branch branch;
  private boolean isSaved;

  MysqlTimeouts(Branch branch) {
    this.branch = branch;
  }

  void lower(boolean limitsLocks) throws SQLException {
    State state = branch.state;
    // These servers have no other timeout that would end a waiting statement at the deadline.
    long lockMs = Math.min(limitsLocks ? state.lockTimeoutMs() : Long.MAX_VALUE, state.leftMs());
    String saving =
        "@covenant_lock = @@session.innodb_lock_wait_timeout,"
            + " @covenant_metadata = @@session.lock_wait_timeout,"
            + " @covenant_wait = @@session.wait_timeout, ";
    branch.run(
        ("SET " + (isSaved ? "" : saving))
            + (atMost("innodb_lock_wait_timeout", lockMs) + ", ")
            + atMost("lock_wait_timeout", lockMs)
            + (state.hasDeadline() ? ", " + atMost("wait_timeout", state.leftMs()) : ""));
    isSaved = true;
  }

  private static String atMost(String setting, long ms) {
    long seconds = (ms + 999) / 1000;
    return "SESSION "
        + setting
        + " = CAST(LEAST(@@session."
        + setting
        + ", "
        + seconds
        + ") AS UNSIGNED)";
  }

  void restore() throws SQLException {
    if (isSaved) {
      branch.run(
          "SET SESSION innodb_lock_wait_timeout = @covenant_lock,"
              + " lock_wait_timeout = @covenant_metadata, wait_timeout = @covenant_wait");
      isSaved = false;
    }
  }
}
