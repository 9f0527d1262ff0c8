package covenant.jta.internal.mysql;

import java.sql.SQLException;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;

/**
 * A branch's rows in covenant_session. The agent reads these uncommitted rows to learn whose
 * session waits for a lock.
 */
final class MysqlSessionRows {
  /**
   * Newer releases of MariaDB set CONNECTION_ID() to 0 at a detached XA PREPARE, so a variable
   * keeps the id.
   */
  private static final String NOTED_ID =
      "/*M! @covenant_connection := GREATEST(CAST(IFNULL(@covenant_connection, 0) AS UNSIGNED),"
          + " */ CONNECTION_ID() /*M! ) */";

  private static final String OWN_ID =
      "/*M! GREATEST(@covenant_connection, */ CONNECTION_ID() /*M! ) */";

  private final MysqlBranch branch;
  private final boolean isMariadb;

  /** The values of xa_id in the rows that this branch has inserted and not deleted. */
  private final Set<String> ids = new LinkedHashSet<>();

  MysqlSessionRows(MysqlBranch branch, boolean isMariadb) {
    this.branch = branch;
    this.isMariadb = isMariadb;
  }

  boolean isEmpty() {
    return ids.isEmpty();
  }

  /** Inserts the announcement's row, in one round trip with another statement if it can. */
  void insertAfter(String first) throws SQLException {
    String row = "(" + NOTED_ID + ", '" + branch.xaId() + "')";
    MysqlHome.run(
        branch,
        home -> {
          var both =
              List.of(first, "INSERT IGNORE INTO " + home.table("session") + " VALUES " + row);
          for (String sql : isMariadb ? List.of(MariadbBlocks.of(both)) : both) {
            branch.run(sql);
          }
        });
    ids.add(branch.xaId().toString());
  }

  void insertFence() throws SQLException {
    List<String> fence = branch.xaId().fence();
    String rows = "(CONNECTION_ID(), '%s'), (CONNECTION_ID(), '%s')".formatted(fence.toArray());
    MysqlHome.run(
        branch, home -> branch.run("INSERT INTO " + home.table("session") + " VALUES " + rows));
    ids.addAll(fence);
  }

  void delete() throws SQLException {
    for (String id : ids) {
      MysqlHome.run(branch, home -> branch.run(deletion(home, id)));
    }
    forget();
  }

  /** The statements that delete the rows. The caller calls {@link #forget} once they have run. */
  List<String> deletions(MysqlHome home) {
    return ids.stream().map(id -> deletion(home, id)).toList();
  }

  void forget() {
    ids.clear();
  }

  /** Deletes one existing row by its whole key, because any other search would lock a gap. */
  private static String deletion(MysqlHome home, String id) {
    return "DELETE %1$s FROM %1$s FORCE INDEX (PRIMARY) WHERE connection_id = %2$s AND xa_id = '%3$s'"
        .formatted(home.table("session"), OWN_ID, id);
  }
}
