package covenant.jta.internal.mysql;

import covenant.jta.internal.text.CallKind;
import covenant.jta.internal.text.SqlText;
import java.sql.SQLException;
import java.sql.SQLTimeoutException;
import java.util.Collections;
import java.util.List;
import java.util.Set;

/** What the error numbers of MySQL and MariaDB mean. */
final class MysqlErrors {
  static final int DUPLICATE = 1062;
  private static final int INTERRUPTED = 1317;
  static final int NO_SUCH_XID = 1397;
  static final int WRONG_XA_STATE = 1399;
  static final int SIGNALLED = 1644;
  private static final Set<Integer> LOCKED = Set.of(1205, 3572);
  private static final Set<Integer> ROLLED_BACK = Set.of(1020, 1213, 1613, 1614, 3101);
  static final Set<Integer> NO_TABLE = Set.of(1046, 1146);
  static final Set<Integer> DENIED = Set.of(1044, 1142, 1143);
  static final Set<Integer> IN_TRANSACTION = Set.of(WRONG_XA_STATE, 1400, 1568);
  private static final Set<Integer> DUPLICATES = Set.of(1022, DUPLICATE, 1586);
  private static final Set<Integer> TIMED_OUT = Set.of(1969, 3024);
  static final Set<Integer> KILLED = Set.of(1053, 1927);
  static final int NO_TEMPORARY_TABLE_IN_XA = 4091;

  /** Only in MySQL. In MariaDB this number is an ordinary error. */
  static final int IDLE_TOO_LONG = 4031;

  static final int IN_READ_ONLY_TRANSACTION = 1792;
  private static final Set<String> READS =
      Set.of("SELECT", "SHOW", "DESCRIBE", "DESC", "EXPLAIN", "RELEASE");
  private static final Set<String> WRITES = Set.of("INSERT", "UPDATE", "REPLACE", "DELETE");

  private MysqlErrors() {}

  static boolean isConflict(SQLException error) {
    return LOCKED.contains(error.getErrorCode()) || hasRolledBack(error);
  }

  /** With innodb_rollback_on_timeout, a lock timeout leaves the state ROLLBACK ONLY behind. */
  static boolean hasRolledBack(SQLException error) {
    return ROLLED_BACK.contains(error.getErrorCode())
        || (error.getErrorCode() == WRONG_XA_STATE
            && String.valueOf(error.getMessage()).contains("ROLLBACK ONLY"));
  }

  static boolean isCancelled(SQLException error) {
    return error.getErrorCode() == INTERRUPTED || TIMED_OUT.contains(error.getErrorCode());
  }

  /** Whether an error is one that frameworks catch on purpose, and that has lost no other work. */
  static boolean isHarmless(SQLException error, CallKind call, String text) {
    if (text == null
        || call == CallKind.BATCH
        || isConflict(error)
        || isCancelled(error)
        || error instanceof SQLTimeoutException) {
      return false;
    }
    List<String> words = new SqlText(text, SqlText.Dialect.MYSQL).tokens();
    String first = words.stream().filter(word -> !word.equals("(")).findFirst().orElse("");
    if (words.contains(";")) {
      return false;
    }
    // A procedure that fails keeps the work of its earlier statements, so CALL is not here.
    return READS.contains(first)
        || (first.equals("WITH") && Collections.disjoint(words, WRITES))
        || (WRITES.contains(first) && DUPLICATES.contains(error.getErrorCode()));
  }
}
