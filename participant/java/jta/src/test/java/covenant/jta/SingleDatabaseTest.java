package covenant.jta;

import static covenant.jta.Shop.assertCode;
import static covenant.jta.Shop.assertItems;
import static covenant.jta.Shop.inThread;
import static covenant.jta.Shop.items;
import static covenant.jta.Shop.newKey;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import covenant.jta.Shop.Driver;
import covenant.testing.Servers;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** A transaction in one database, and the moment at which it becomes global. */
class SingleDatabaseTest extends WithItems {
  private static String lockTimeout(Shop shop, String database) throws SQLException {
    return shop.sql(
        database,
        database.equals("orders")
            ? "SHOW lock_timeout"
            : "SELECT CONCAT(@@innodb_lock_wait_timeout, 's')");
  }

  @ParameterizedTest
  @EnumSource
  void itNeedsNoCoordinatorAndChangesNoTimeout(Driver driver) throws Throwable {
    try (Shop shop = new Shop(Shop.CLOSED, Shop.ORDERS, driver.stockUrl, driver.database, 1)) {
      String own = lockTimeout(shop, driver.database);
      Block<String, SQLException> block =
          tx -> {
            shop.insert(driver.database, 1);
            // A connection on which nothing is sent is no use of its database.
            shop.connection(driver.other()).close();
            assertTrue(tx.timeLeft().toDays() > 0);
            return lockTimeout(shop, driver.database);
          };
      String key = newKey();
      assertEquals(own, shop.covenant.run(key, block).value());
      assertTrue(shop.covenant.run(key, block).alreadyDone());
      shop.assertAborts(
          "COORDINATOR_UNREACHABLE",
          () -> {
            shop.insert(driver.database, 2);
            assertCode("COORDINATOR_UNREACHABLE", () -> shop.insert(driver.other(), 2));
          });
      assertEquals(List.of("1"), items(driver.database));
      assertEquals(List.of(), items(driver.other()));
      assertEquals(
          Set.copyOf(BOTH), shop.covenant.checkCoordinator(Duration.ofSeconds(9)).keySet());
    }
  }

  @ParameterizedTest
  @EnumSource
  void aLongTimeoutIsShortenedOnlyWhenItBecomesGlobal(Driver driver) throws Exception {
    try (Shop shop = driver.shop()) {
      assertEquals(Map.of(), shop.covenant.checkCoordinator(Duration.ofSeconds(30)));
      for (int seconds : List.of(120, Integer.MAX_VALUE)) {
        shop.jta.setTransactionTimeout(seconds);
        shop.jta.begin();
        shop.insert(driver.database, seconds);
        assertTrue(shop.covenant.transaction().timeLeft().toSeconds() > 60);
        shop.insert(driver.other(), seconds);
        assertTrue(shop.covenant.transaction().timeLeft().toSeconds() <= 60);
        shop.jta.commit();
      }
      assertItems(120, Integer.MAX_VALUE);
    }
  }

  @ParameterizedTest
  @EnumSource
  void itsFirstStatementMaySetUpTheTransaction(Driver driver) throws Exception {
    try (Shop shop = driver.shop()) {
      shop.jta.begin();
      shop.insert(driver.other(), 1);
      Connection connection = shop.connection(driver.database);
      connection.setAutoCommit(false);
      connection.prepareStatement("SET TRANSACTION READ ONLY").execute();
      connection.setTransactionIsolation(connection.getTransactionIsolation());
      shop.sql(driver.database, "SELECT count(*) FROM jta_item");
      shop.jta.commit();
      shop.jta.begin();
      shop.sql(driver.database, "SET TRANSACTION READ ONLY");
      assertThrows(SQLException.class, () -> shop.insert(driver.database, 1));
      shop.jta.rollback();
      shop.insert(driver.database, 1);
      assertItems(1);
    }
  }

  @ParameterizedTest
  @EnumSource
  void aStreamedResultSurvivesTheSecondDatabase(Driver driver) throws Exception {
    Servers.sql(driver.database, "INSERT INTO jta_item (id) VALUES (1), (2), (3)");
    try (Shop shop = driver.shop()) {
      shop.jta.begin();
      try (Statement statement = shop.connection(driver.database).createStatement()) {
        statement.setFetchSize(driver == Driver.CONNECTOR_J ? Integer.MIN_VALUE : 1);
        ResultSet rows = statement.executeQuery("SELECT id FROM jta_item");
        while (rows.next()) {
          shop.insert(driver.other(), rows.getInt(1));
        }
      }
      assertEquals("5s", lockTimeout(shop, driver.database));
      shop.jta.commit();
      assertItems(1, 2, 3);
    }
  }

  @Test
  void aPreparedQueryTakesNoSnapshotAndARollbackKeepsTheTimeouts() throws Throwable {
    try (Shop shop = Driver.PGJDBC.shop()) {
      Block<String, SQLException> block =
          tx -> {
            shop.connection("orders").prepareStatement("SELECT 1");
            shop.sql("orders", "SAVEPOINT early");
            assertEquals("3s", lockTimeout(shop, "orders"));
            shop.sql("orders", "ROLLBACK TO early");
            shop.sql("orders", "RELEASE early");
            shop.sql("orders", "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE");
            return lockTimeout(shop, "orders");
          };
      assertEquals("3s", shop.covenant.run(null, null, Duration.ofSeconds(3), block).value());
    }
  }

  @Test
  void theSecondDatabaseWaitsUntilTheFirstCanBeAnnounced() throws Exception {
    try (Shop holder = Driver.PGJDBC.shop();
        Shop shop = Driver.PGJDBC.shop()) {
      holder.jta.begin();
      holder.insert("orders", 1);
      shop.jta.begin();
      CovenantTransaction transaction = shop.covenant.transaction();
      Future<?> first =
          transaction.inParallel(job -> new Thread(job).start(), tx -> shop.insert("orders", 1));
      String waiting = "SELECT 1 FROM pg_locks WHERE NOT granted";
      Servers.await("it waits", () -> !Servers.sql("orders", waiting).isEmpty());
      Connection stock = shop.connection("stock");
      Future<?> second = inThread(() -> stock.createStatement().execute("DO 1"));
      Servers.await("it is global", () -> transaction.core.state.isGlobal);
      assertFalse(second.isDone());
      holder.jta.rollback();
      first.get();
      second.get();
      String label = "SELECT 1 FROM pg_stat_activity WHERE application_name LIKE 'covenant %s%%'";
      assertEquals(1, Servers.sql("orders", label.formatted(transaction.id())).size());
    }
  }

  /** Only on MySQL can this fail, because MariaDB leaves no lock on the gap. */
  @Test
  void anUndoneAnnouncementBlocksNoOtherTransaction() throws Throwable {
    try (Shop shop = Driver.MARIADB.shop();
        Shop other = Driver.MARIADB.shop()) {
      for (boolean becomesGlobal : List.of(true, false)) {
        emptyTables();
        shop.jta.begin();
        shop.insert("stock", 1);
        shop.sql("stock", "SAVEPOINT early");
        if (becomesGlobal) {
          shop.insert("orders", 1);
        }
        shop.sql("stock", "ROLLBACK TO early");
        other.covenant.run(null, null, Duration.ofSeconds(1), tx -> other.insertBoth(2));
        shop.jta.commit();
        assertEquals(List.of("1", "2"), items("stock"));
        assertEquals(List.of(), Servers.sql("stock", "SELECT xa_id FROM covenant_session"));
      }
    }
  }

  @Test
  void anotherProductWorksAloneAndIsRefusedOtherwise() throws Throwable {
    try (Shop shop = new Shop(Shop.CLIENT, Shop.h2(), Shop.STOCK, "orders", 1)) {
      shop.sql("orders", "CREATE TABLE jta_item (id int PRIMARY KEY)");
      shop.covenant.run(
          null,
          tx -> {
            tx.setIsolation(Connection.TRANSACTION_SERIALIZABLE);
            shop.insert("orders", 1);
            assertThrows(SQLException.class, () -> shop.insert("orders", 1));
            tx.beginNested(null).close();
            return shop.insert("orders", 2);
          });
      for (Block<?, SQLException> more :
          List.<Block<?, SQLException>>of(
              tx -> shop.insert("stock", 3), CovenantTransaction::call)) {
        assertCode(
            "UNSUPPORTED_DATABASE",
            () -> shop.covenant.run(null, tx -> shop.insert("orders", 3) + "" + more.run(tx)));
      }
      assertCode(
          "UNSUPPORTED_DATABASE",
          () -> shop.covenant.run(null, tx -> shop.insert("stock", 3) + shop.insert("orders", 3)));
      assertCode("UNSUPPORTED_DATABASE", () -> shop.covenant.run(newKey(), tx -> 0));
      assertCode(
          "ENDED_BY_APPLICATION",
          () ->
              shop.covenant.run(
                  null, tx -> shop.insert("orders", 3) + shop.sql("orders", "COMMIT")));
      assertEquals("2", shop.sql("orders", "SELECT count(*) FROM jta_item"));
      assertItems();
    }
  }

  @Test
  void aReadOnlyTransactionStaysReadOnlyAfterItHasLeftXa() throws Exception {
    try (Shop shop = Driver.MARIADB.shop()) {
      shop.insert("stock", 1);
      shop.jta.begin();
      shop.covenant.transaction().allowImplicitCommits();
      shop.covenant.transaction().setReadOnly();
      for (String write : List.of("TRUNCATE jta_item", "DELETE FROM jta_item")) {
        var refusal = assertThrows(SQLException.class, () -> shop.sql("stock", write));
        assertEquals("25006", refusal.getSQLState());
      }
      shop.jta.commit();
      shop.insert("stock", 2);
      assertEquals(List.of("1", "2"), items("stock"));
    }
  }
}
