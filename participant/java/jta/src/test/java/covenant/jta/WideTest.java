package covenant.jta;

import static covenant.jta.Shop.assertCode;
import static covenant.jta.Shop.assertNoEffect;

import covenant.jta.internal.protocol.Directory;
import covenant.testing.Servers;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.Map;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

/** Transactions over many databases. */
class WideTest extends WithItems {
  private static final int NAMES = 60;
  private static final int MOST = 46;

  private final Shop shop = Shop.Driver.PGJDBC.shop();
  private final Shop warehouse = Shop.Driver.PGJDBC.shop();

  @AfterEach
  void close() {
    shop.close();
    warehouse.close();
  }

  /**
   * They are other names for "orders". No commit reaches the coordinator, so they need no agent.
   */
  @SuppressWarnings("unchecked")
  private void addShards() throws ReflectiveOperationException {
    Directory directory = shop.covenant.setup.directory;
    Directory.Entry real = directory.lookUp("orders", 10_000);
    long never = real.received() + Duration.ofHours(1).toNanos();
    var lasting =
        new Directory.Entry(real.log(), real.identity(), real.thenMs(), real.received(), never);
    var entries = Directory.class.getDeclaredField("entries");
    entries.setAccessible(true);
    DataSource pool = shop.pool(Shop.ORDERS, NAMES);
    for (int at = 0; at < NAMES; at++) {
      shop.covenant.dataSource("shard" + at, pool);
      ((Map<String, Directory.Entry>) entries.get(directory)).put("shard" + at, lasting);
    }
  }

  private void sql(int shard, String text) throws SQLException {
    try (Connection connection = shop.covenant.dataSource("shard" + shard).getConnection();
        Statement statement = connection.createStatement()) {
      statement.execute(text);
    }
  }

  private static String insert(int item) {
    return "INSERT INTO jta_item (id) VALUES (" + item + ")";
  }

  /** Writes to as many databases as a commit can list, twice to one, and reads the others. */
  private void beginFull(String suffix) throws Exception {
    shop.jta.begin();
    for (int at = 0; at < NAMES; at++) {
      sql(at, at < MOST ? insert(at) + suffix : "SELECT 1");
    }
    sql(0, insert(NAMES) + suffix);
  }

  private void callWarehouse() throws SQLException {
    Call call = shop.covenant.transaction().call();
    String receipt;
    try (Joined joined = warehouse.covenant.join(call.context())) {
      warehouse.insert("stock", 1);
      receipt = joined.prepare();
    }
    call.accept(receipt);
  }

  private void assertDoomed() {
    assertNoEffect("TOO_LARGE", shop.jta::commit);
    Servers.awaitNothingPrepared();
    Shop.assertItems();
  }

  @Test
  void onlyWrittenDatabasesCountAndOneTooManyIsRefusedAtOnce() throws Exception {
    addShards();
    shop.jta.setTransactionTimeout(60);

    beginFull("");
    try (Connection reader = shop.connection("stock")) {
      reader.setReadOnly(true);
      shop.sql("stock", "SELECT 1");
    }
    assertCode("TOO_LARGE", () -> sql(MOST, insert(MOST)));
    assertDoomed();

    beginFull("");
    shop.sql("stock", "SELECT 1");
    assertCode("TOO_LARGE", () -> shop.insert("stock", 1));
    assertDoomed();

    // A commit in MySQL and MariaDB prepares every branch that is not declared read-only.
    beginFull("");
    shop.sql("stock", "SELECT 1");
    assertDoomed();

    // A receipt counts once no child can drop it.
    beginFull("");
    try (Nested child = shop.covenant.transaction().beginNested("child")) {
      callWarehouse();
      assertCode("TOO_LARGE", child::commit);
    }
    assertDoomed();

    // These writes give no count of rows, so only the commit learns of them.
    beginFull(" RETURNING id");
    sql(MOST, insert(MOST) + " RETURNING id");
    assertDoomed();
  }
}
