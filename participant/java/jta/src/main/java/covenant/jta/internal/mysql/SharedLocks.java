package covenant.jta.internal.mysql;

import covenant.jta.internal.text.SqlText;
import covenant.jta.internal.transaction.Branch;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Collections;
import java.util.List;
import java.util.regex.Pattern;

/** Refuses the shared locks that a called service's branch would free before its caller ends. */
final class SharedLocks {
  private static final Pattern SHARE = Pattern.compile("share", Pattern.CASE_INSENSITIVE);

  private SharedLocks() {}

  static void check(Branch branch, boolean isMariadb, String sql) {
    if (SHARE.matcher(sql).find() && takesSharedLock(sql) && freesSharedLocks(branch, isMariadb)) {
      String why =
          "%s would free this shared lock before the caller's transaction ends, so the statement"
              + " was not sent; use FOR UPDATE, in a transaction that is not read-only";
      throw branch.state.fail("SHARED_LOCK", why.formatted(branch.name));
    }
  }

  private static boolean takesSharedLock(String sql) {
    List<String> words = new SqlText(sql, SqlText.Dialect.MYSQL).tokens();
    return Collections.indexOfSubList(words, List.of("LOCK", "IN", "SHARE", "MODE")) >= 0
        || Collections.indexOfSubList(words, List.of("FOR", "SHARE")) >= 0;
  }

  /** A read-only branch cannot be prepared, so a called service rolls it back. */
  private static boolean freesSharedLocks(Branch branch, boolean isMariadb) {
    try {
      return branch.isReadOnly
          || (isMariadb
              && branch.connection().getTransactionIsolation()
                  != Connection.TRANSACTION_SERIALIZABLE);
    } catch (SQLException e) {
      throw branch.errors.explain(e);
    }
  }
}
