package covenant.jta.internal.mysql;

import java.util.List;

/**
 * Only MariaDB takes several statements in one round trip, whatever the driver's settings are. Such
 * a block stops at an error, and keeps only the warnings of its last statement. XA statements stay
 * outside, where a proxy sees them.
 */
final class MariadbBlocks {
  /** These end a block with the error {@link MysqlErrors#SIGNALLED}. */
  static final String STOP_UNLESS_ONE_ROW =
      "IF ROW_COUNT() <> 1 THEN SIGNAL SQLSTATE '45000'; END IF";

  static final String STOP_AT_A_WARNING =
      "IF @@warning_count > 0 THEN SIGNAL SQLSTATE '45000'; END IF";

  private MariadbBlocks() {}

  static String of(List<String> statements) {
    return "BEGIN NOT ATOMIC " + String.join("; ", statements) + "; END";
  }
}
