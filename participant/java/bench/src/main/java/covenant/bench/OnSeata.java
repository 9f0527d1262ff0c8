package covenant.bench;

import io.seata.rm.RMClient;
import io.seata.rm.datasource.DataSourceProxy;
import io.seata.rm.datasource.xa.DataSourceProxyXA;
import io.seata.tm.TMClient;
import io.seata.tm.api.GlobalTransaction;
import io.seata.tm.api.GlobalTransactionContext;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.sql.Statement;
import javax.sql.DataSource;

/**
 * Seata over HikariCP, with the server that {@code with-servers} has started. In XA mode each
 * branch is prepared. In AT mode it commits at once, with a row from which Seata could undo it.
 */
final class OnSeata extends Application {
  private static final String GROUP = "bench";
  private static final int TIMEOUT_MS = 60_000;

  private static final String UNDO_LOG =
      """
      CREATE TABLE IF NOT EXISTS undo_log (
          id serial PRIMARY KEY, branch_id bigint NOT NULL, xid varchar(128) NOT NULL,
          context varchar(128) NOT NULL, rollback_info bytea NOT NULL, log_status int NOT NULL,
          log_created timestamp(0) NOT NULL, log_modified timestamp(0) NOT NULL,
          UNIQUE (xid, branch_id))\
      """;

  private final boolean isXa;

  OnSeata(boolean isXa) {
    this.isXa = isXa;
    setDefault("config.type", "file");
    setDefault("config.file.name", "none.conf");
    setDefault("registry.type", "file");
    setDefault("service.disableGlobalTransaction", false);
    setDefault("service.vgroupMapping." + GROUP, "default");
    setDefault("service.default.grouplist", "127.0.0.1:" + Main.variable("BENCH_SEATA_PORT"));
    // Otherwise each request of a branch waits up to a millisecond for others.
    setDefault("transport.enableRmClientBatchSendRequest", false);
    TMClient.init(isXa ? "xa" : "at", GROUP);
    RMClient.init(isXa ? "xa" : "at", GROUP);
  }

  @Override
  DataSource pool(String database, int size) throws SQLException {
    if (isXa) {
      return new DataSourceProxyXA(hikari(database, size));
    }
    try (Connection connection = DriverManager.getConnection(Databases.url(database));
        Statement statement = connection.createStatement()) {
      statement.execute(UNDO_LOG);
    }
    // The deletion of the undo rows needs a connection too.
    return new DataSourceProxy(hikari(database, size + 1));
  }

  @Override
  void transfer(int account) throws Exception {
    GlobalTransaction transaction = GlobalTransactionContext.createNew();
    transaction.begin(TIMEOUT_MS, "transfer");
    updateAll(account);
    transaction.commit();
  }
}
