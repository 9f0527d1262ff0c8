package covenant.jta.internal.mysql;

import static java.nio.charset.StandardCharsets.UTF_8;

import covenant.jta.internal.transaction.State;
import java.sql.SQLException;
import java.util.HexFormat;

/** Claims a transaction's key in MySQL or MariaDB. */
record MysqlKeys(MysqlBranch branch, MysqlTimeouts timeouts) {
  /** As {@code Branch.claim}. */
  String claim(String key, String expected) throws SQLException {
    State state = branch.state;
    if (state.hasLockTimeout()) {
      return insertKey(key, expected);
    }
    branch.run(timeouts.lowering(true));
    String earlier = insertKey(key, expected);
    timeouts.restore();
    if (state.hasDeadline()) {
      branch.run(timeouts.lowering(state.hasLockTimeout()));
    }
    return earlier;
  }

  private String insertKey(String key, String expected) throws SQLException {
    String text = "X'" + HexFormat.of().formatHex(key.getBytes(UTF_8)) + "'";
    try {
      String insert = "INSERT INTO %s (`key`, transaction_id) SELECT %s, '%s'";
      MysqlHome.run(
          branch,
          home ->
              home.runMatching(
                  branch, insert.formatted(home.table("key"), text, branch.state.id), expected));
      return null;
    } catch (SQLException e) {
      if (e.getErrorCode() != MysqlErrors.DUPLICATE) {
        throw e;
      }
    }
    // The failed INSERT holds a shared lock on the row, so it is still there.
    String find = "SELECT transaction_id FROM %s WHERE `key` = %s LOCK IN SHARE MODE";
    String[] earlier = {null};
    MysqlHome.run(
        branch, home -> earlier[0] = branch.select(find.formatted(home.table("key"), text)));
    return earlier[0];
  }
}
