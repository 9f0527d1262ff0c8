package covenant.bench;

import covenant.client.CovenantClient;
import covenant.jta.Covenant;
import javax.sql.DataSource;

/** Covenant over HikariCP, with the default settings of both. */
final class OnCovenant extends Application {
  private final CovenantClient client = CovenantClient.fromEnvironment();
  private Covenant covenant;

  @Override
  void openPools(int databases, int size) throws Exception {
    covenant = Covenant.builder(client).build();
    open.add(covenant);
    transactions = covenant.transactionManager();
    super.openPools(databases, size);
  }

  @Override
  DataSource pool(String database, int size) {
    return covenant.dataSource(database, hikari(database, size));
  }
}
