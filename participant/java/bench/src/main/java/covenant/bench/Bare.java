package covenant.bench;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.atomic.AtomicLong;
import javax.sql.DataSource;

/**
 * The statements of two-phase commit, one after the other, as a reference. It logs no decision, so
 * a crash between two commits would leave a branch that nobody can decide.
 */
final class Bare extends Application {
  private final AtomicLong transfers = new AtomicLong();

  @Override
  DataSource pool(String database, int size) {
    return hikari(database, size);
  }

  @Override
  void transfer(int account) throws SQLException {
    long number = transfers.incrementAndGet();
    List<Connection> branches = new ArrayList<>();
    for (DataSource pool : pools) {
      Connection branch = pool.getConnection();
      branch.setAutoCommit(false);
      update(branch, account, Databases.amount(branches.size()));
      branches.add(branch);
    }
    for (int place = 0; place < branches.size(); place++) {
      execute(branches.get(place), "PREPARE TRANSACTION '" + place + "." + number + "'");
    }
    for (int place = 0; place < branches.size(); place++) {
      try (Connection branch = branches.get(place)) {
        branch.setAutoCommit(true);
        execute(branch, "COMMIT PREPARED '" + place + "." + number + "'");
      }
    }
  }

  private static void execute(Connection connection, String sql) throws SQLException {
    try (Statement statement = connection.createStatement()) {
      statement.execute(sql);
    }
  }
}
