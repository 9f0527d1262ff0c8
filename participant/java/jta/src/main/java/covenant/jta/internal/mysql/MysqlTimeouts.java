package covenant.jta.internal.mysql;

import covenant.jta.internal.transaction.Branch;
import covenant.jta.internal.transaction.State;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.List;
import java.util.StringJoiner;

/**
 * Lowers the timeouts of a session in MySQL or MariaDB, and restores them. While a timeout is
 * lowered, a variable keeps its old value. Else that is NULL, so restoring is always safe.
 */
final class MysqlTimeouts {
  private static final List<String> NAMES =
      List.of("innodb_lock_wait_timeout", "lock_wait_timeout", "wait_timeout");

  private static final String SAVE = forEach("%2$s = IFNULL(%2$s, @@session.%1$s)");
  private static final String RESTORE =
      forEach("SESSION %1$s = CAST(IFNULL(%2$s, @@session.%1$s) AS UNSIGNED), %2$s = NULL");

  private final Branch branch;
  private boolean mayBeLowered;

  MysqlTimeouts(Branch branch) {
    this.branch = branch;
  }

  private static String forEach(String change) {
    var changes = new StringJoiner(", ", "SET ", "");
    NAMES.forEach(name -> changes.add(change.formatted(name, "@covenant_own_" + name)));
    return changes.toString();
  }

  /** The statement that lowers the timeouts, which the caller must send. */
  String lowering(boolean limitsLocks) {
    State state = branch.state;
    // These servers have no other timeout that would end a waiting statement at the deadline.
    long lockMs = Math.min(limitsLocks ? state.lockTimeoutMs() : Long.MAX_VALUE, state.leftMs());
    mayBeLowered = true;
    return (SAVE + atMost("innodb_lock_wait_timeout", lockMs) + atMost("lock_wait_timeout", lockMs))
        + (state.hasDeadline() ? atMost("wait_timeout", state.leftMs()) : "");
  }

  private static String atMost(String setting, long ms) {
    return (", SESSION " + setting + " = CAST(LEAST(@@session." + setting + ", ")
        + ((ms + 999) / 1000 + ") AS UNSIGNED)");
  }

  void restore() throws SQLException {
    if (mayBeLowered) {
      branch.run(RESTORE);
      mayBeLowered = false;
    }
  }

  /** Restores the timeouts in MariaDB, and reads a value in the same round trip. */
  String restoreAndSelect(String value) throws SQLException {
    try (Statement statement = branch.lease.direct().createStatement()) {
      // MySQL's driver refuses a block in executeQuery.
      statement.execute(MariadbBlocks.of(List.of(RESTORE, "SELECT " + value)));
      mayBeLowered = false;
      ResultSet row = statement.getResultSet();
      row.next();
      return row.getString(1);
    }
  }
}
