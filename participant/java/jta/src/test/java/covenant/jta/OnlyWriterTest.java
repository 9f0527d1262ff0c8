package covenant.jta;

import static org.junit.jupiter.api.Assertions.assertEquals;

import covenant.jta.internal.protocol.Directory;
import java.sql.Connection;
import java.sql.DriverManager;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.postgresql.PGConnection;

/** PostgreSQL cannot prepare NOTIFY, so it shows whether a branch has committed alone. */
class OnlyWriterTest extends WithItems {
  /** The servers have one agent for PostgreSQL, so "stock" becomes a second name for it. */
  @SuppressWarnings("unchecked")
  private static Shop twiceInPostgres() throws ReflectiveOperationException {
    Shop shop = new Shop(Shop.CLIENT, Shop.ORDERS, Shop.ORDERS, "orders", 1);
    Directory directory = shop.covenant.setup.directory;
    Directory.Entry real = directory.lookUp("orders", 10_000);
    long never = real.received() + Duration.ofHours(1).toNanos();
    var entries = Directory.class.getDeclaredField("entries");
    entries.setAccessible(true);
    ((Map<String, Directory.Entry>) entries.get(directory))
        .put(
            "stock",
            new Directory.Entry(
                real.log(), real.identity(), real.thenMs(), real.received(), never));
    return shop;
  }

  private static String queue(Shop shop, int item, String other) throws Exception {
    shop.sql("orders", "DO 'BEGIN INSERT INTO jta_item VALUES (" + item + "); NOTIFY job; END'");
    return shop.sql("stock", other);
  }

  @Test
  void itCommitsAloneUnlessThereIsAKeyOrASecondWriter() throws Throwable {
    try (Shop shop = twiceInPostgres();
        Connection listener = DriverManager.getConnection(Shop.ORDERS)) {
      listener.createStatement().execute("LISTEN job");
      shop.covenant.run(null, tx -> queue(shop, 1, "SELECT 1"));
      assertEquals(1, listener.unwrap(PGConnection.class).getNotifications(10_000).length);
      shop.assertAborts(
          "DATABASE_ERROR", () -> queue(shop, 2, "INSERT INTO jta_item VALUES (3) RETURNING id"));
      Shop.assertCode(
          "DATABASE_ERROR",
          () -> shop.covenant.run(Shop.newKey(), tx -> queue(shop, 4, "SELECT 1")));
      assertEquals(List.of("1"), Shop.items("orders"));
    }
  }
}
