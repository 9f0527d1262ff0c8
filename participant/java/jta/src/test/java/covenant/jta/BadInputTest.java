package covenant.jta;

import static covenant.jta.Shop.assertCode;
import static covenant.jta.Shop.assertItems;
import static covenant.jta.Shop.inThread;
import static covenant.jta.Shop.items;
import static covenant.jta.Shop.newKey;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import covenant.jta.Shop.Driver;
import covenant.testing.Servers;
import covenant.testing.Tap;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.function.ThrowingConsumer;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.postgresql.PGConnection;

/** Bad input gets a clear error, and leaves nothing prepared. */
class BadInputTest extends WithItems {
  @Test
  void anUnknownDatabase() throws Throwable {
    try (Shop shop = Driver.PGJDBC.shop()) {
      CovenantDataSource misspelt = shop.covenant.dataSource("ordres", shop.pool(Shop.ORDERS, 1));
      shop.assertAborts(
          "DATABASE_UNKNOWN",
          () -> {
            shop.insertBoth(1);
            assertTrue(
                assertCode(
                        "DATABASE_UNKNOWN",
                        () -> misspelt.getConnection().createStatement().execute("SELECT 1"))
                    .getMessage()
                    .contains("ordres"));
          });
      assertThrows(
          IllegalArgumentException.class, () -> shop.covenant.dataSource("a b", misspelt.pool()));
      assertThrows(
          IllegalArgumentException.class,
          () -> shop.covenant.dataSource("orders", misspelt.pool()));
      assertItems();
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"orders", "stock"})
  void aPoolAtAnotherDatabase(String wrong) throws Throwable {
    String right = wrong.equals("orders") ? "stock" : "orders";
    String orders = wrong.equals("orders") ? Servers.jdbcUrl("OTHER_ORDERS_URL") : Shop.ORDERS;
    String stock = wrong.equals("stock") ? Servers.jdbcUrl("OTHER_STOCK_URL") : Shop.STOCK;
    try (Shop shop = new Shop(Shop.CLIENT, orders, stock, wrong, 1)) {
      Executable select = () -> shop.sql(wrong, "SELECT 1");
      // MariaDB and MySQL miss the table covenant_session as soon as the branch opens.
      Executable use = wrong.equals("stock") ? () -> assertCode("WRONG_DATABASE", select) : select;
      shop.assertAborts(
          "WRONG_DATABASE",
          () -> {
            shop.insert(right, 1);
            use.execute();
          });
      shop.covenant.run(null, tx -> shop.sql(wrong, "SELECT 1"));
      assertCode("WRONG_DATABASE", () -> shop.covenant.run(newKey(), tx -> 0));
      assertItems();
    }
  }

  @ParameterizedTest
  @EnumSource
  void aSwallowedErrorUnlessASavepointUndidIt(Driver driver) throws Throwable {
    try (Shop shop = driver.shop()) {
      Executable failing =
          () -> assertThrows(SQLException.class, () -> shop.spoil(driver.database));
      // Alone, MySQL and MariaDB go on after an error, as they do without a library.
      for (List<String> used :
          driver == Driver.PGJDBC ? List.of(BOTH, List.of("orders")) : List.of(BOTH)) {
        shop.assertAborts(
            "STATEMENT_FAILED",
            () -> {
              for (String database : used) {
                shop.insert(database, 1);
              }
              failing.execute();
            });
      }
      assertItems();
      shop.jta.begin();
      shop.insertBoth(1);
      Connection connection = shop.connection(driver.database);
      Savepoint savepoint = connection.setSavepoint();
      failing.execute();
      connection.rollback(savepoint);
      shop.sql(driver.database, "SAVEPOINT a");
      failing.execute();
      shop.sql(driver.database, "rollback to savepoint A");
      ResultSet row = connection.createStatement().executeQuery("SELECT 1");
      row.next();
      assertThrows(SQLException.class, () -> row.getInt("no such column"));
      shop.jta.commit();
      assertItems(1);
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"SAVEPOINT a", "/* moved */ SAVEPOINT a"})
  void aSavepointAfterTheErrorUndoesNothing(String moving) throws Throwable {
    try (Shop shop = Driver.MARIADB.shop()) {
      shop.assertAborts(
          "STATEMENT_FAILED",
          () -> {
            shop.insertBoth(1);
            shop.sql("stock", "SAVEPOINT a");
            assertThrows(SQLException.class, () -> shop.spoil("stock"));
            shop.sql("stock", moving);
            shop.sql("stock", "ROLLBACK TO a");
          });
      assertItems();
    }
  }

  @ParameterizedTest
  @EnumSource
  void halfABatch(Driver driver) throws Throwable {
    try (Shop shop = driver.shop()) {
      shop.assertAborts(
          "STATEMENT_FAILED",
          () -> {
            shop.insertBoth(1);
            Statement batch = shop.connection(driver.database).createStatement();
            batch.addBatch("INSERT INTO jta_item (id) VALUES (2)");
            batch.addBatch("INSERT INTO jta_item (id) VALUES (1)");
            assertThrows(SQLException.class, batch::executeBatch);
          });
      assertItems();
    }
  }

  @ParameterizedTest
  @EnumSource(names = {"MARIADB", "CONNECTOR_J"})
  void anErrorAmidStreamedRowsIsSeenToo(Driver driver) throws Throwable {
    Servers.sql("stock", "DROP PROCEDURE IF EXISTS jta_rows");
    Servers.sql(
        "stock",
        "CREATE PROCEDURE jta_rows() SELECT (SELECT b.id FROM jta_item b WHERE b.id <= a.id) FROM jta_item a ORDER BY a.id");
    try (Shop shop = driver.shop()) {
      shop.assertAborts(
          "STATEMENT_FAILED",
          () -> {
            shop.insertBoth(1);
            shop.insertBoth(2);
            Statement statement = shop.connection("stock").createStatement();
            statement.setFetchSize(driver == Driver.MARIADB ? 1 : Integer.MIN_VALUE);
            ResultSet rows = statement.executeQuery("CALL jta_rows()");
            assertTrue(rows.next());
            assertThrows(SQLException.class, rows::next);
            assertCode("UNWRAP_REFUSED", () -> statement.unwrap(org.mariadb.jdbc.Statement.class));
          });
      assertItems();
    }
  }

  @ParameterizedTest
  @EnumSource
  void theApplicationCannotEndABranch(Driver driver) throws Throwable {
    List<ThrowingConsumer<Connection>> ends =
        new ArrayList<>(
            List.of(
                Connection::commit,
                Connection::rollback,
                connection -> connection.setAutoCommit(true),
                connection -> connection.createStatement().execute("COMMIT"),
                connection -> connection.prepareStatement("/* now */ rollback").execute(),
                connection -> connection.getMetaData().getConnection().commit(),
                connection ->
                    connection
                        .createStatement()
                        .executeQuery("SELECT 1")
                        .getStatement()
                        .getConnection()
                        .commit()));
    if (driver != Driver.PGJDBC) {
      ends.add(connection -> connection.createStatement().execute("CREATE TABLE jta_ddl (id int)"));
    }
    try (Shop shop = driver.shop()) {
      for (ThrowingConsumer<Connection> end : ends) {
        shop.assertAborts(
            "ENDED_BY_APPLICATION",
            () -> {
              shop.insertBoth(1);
              assertCode(
                  "ENDED_BY_APPLICATION", () -> end.accept(shop.connection(driver.database)));
            });
      }
      assertThrows(
          SecurityException.class,
          () ->
              shop.covenant.run(
                  null,
                  tx -> {
                    shop.insertBoth(1);
                    shop.jta.commit();
                    return null;
                  }));
      assertItems();
    }
  }

  @Test
  void aCommitOnTheDriversOwnConnectionIsReported() throws Throwable {
    try (Shop shop = Driver.PGJDBC.shop()) {
      AbortedException error =
          shop.assertAborts(
              "ENDED_BY_APPLICATION",
              () -> {
                shop.insertBoth(1);
                ((Connection) shop.connection("orders").unwrap(PGConnection.class)).commit();
                shop.insertBoth(2);
              });
      assertTrue(error.getMessage().contains("may have taken effect"));
      assertEquals(List.of(List.of("1"), List.of()), List.of(items("orders"), items("stock")));
    }
  }

  @ParameterizedTest
  @EnumSource(names = {"MARIADB", "CONNECTOR_J"})
  void aMyisamTable(Driver driver) throws Throwable {
    Servers.table("stock", "jta_old", "(id int) ENGINE = MyISAM");
    try (Shop shop = driver.shop()) {
      shop.assertAborts(
          "NOT_TRANSACTIONAL",
          () -> shop.sql("stock", "INSERT INTO jta_old VALUES (" + shop.insertBoth(1) + ")"));
      assertItems();
    } finally {
      Servers.sql("stock", "DROP TABLE jta_old");
    }
  }

  @Test
  void fullMaxPreparedTransactions() throws Throwable {
    int most = Integer.parseInt(Servers.sql("orders", "SHOW max_prepared_transactions").get(0));
    for (int i = 0; i < most; i++) {
      Servers.sql("orders", "BEGIN; PREPARE TRANSACTION 'jta-" + i + "'");
    }
    try (Shop shop = Driver.PGJDBC.shop()) {
      shop.assertAborts("TOO_MANY_PREPARED", () -> shop.insertBoth(1));
      assertItems();
    } finally {
      for (int i = 0; i < most; i++) {
        Servers.sql("orders", "ROLLBACK PREPARED 'jta-" + i + "'");
      }
    }
  }

  @ParameterizedTest
  @EnumSource
  void useAfterTheEnd(Driver driver) throws Exception {
    try (Shop shop = driver.shop()) {
      shop.jta.begin();
      CovenantTransaction transaction = shop.covenant.transaction();
      Connection connection = shop.connection(driver.database);
      Statement statement = connection.createStatement();
      ResultSet rows = statement.executeQuery("SELECT " + shop.insertBoth(1));
      shop.jta.commit();
      assertCode("ENDED", connection::createStatement);
      assertCode("ENDED", () -> statement.execute("DELETE FROM jta_item"));
      assertCode("ENDED", rows::next);
      assertCode("ENDED", () -> transaction.emit("Late", "{}"));
      assertCode("ENDED", transaction::call);
      assertTrue(connection.isClosed());
      statement.close();
      connection.close();
      assertItems(1);
    }
  }

  @ParameterizedTest
  @EnumSource
  void aConnectionThatIsInATransactionAlready(Driver driver) throws Throwable {
    try (Shop shop = driver.shop()) {
      var pool = shop.pools.get(BOTH.indexOf(driver.database));
      pool.setAutoCommit(false);
      pool.setConnectionInitSql("SELECT count(*) FROM jta_item");
      shop.assertAborts(
          "IN_TRANSACTION", () -> assertCode("IN_TRANSACTION", () -> shop.insertBoth(1)));
      assertItems();
    }
  }

  @ParameterizedTest
  @EnumSource
  void aStatementThatStillRunsInAnotherThread(Driver driver) throws Throwable {
    try (Tap tap = driver.tap();
        Shop shop = driver.shopBehind(tap)) {
      tap.hold("held up");
      List<Future<?>> running = new ArrayList<>();
      shop.assertAborts(
          "STILL_RUNNING",
          () -> {
            shop.insertBoth(1);
            Statement statement = shop.connection(driver.database).createStatement();
            running.add(inThread(() -> statement.execute("SELECT 'held up'")));
            Servers.await("the statement has left", () -> tap.caught() == 1);
          });
      // The cut also hits the connection with which the pool replaces the aborted one.
      var pool = shop.pools.get(BOTH.indexOf(driver.database)).getHikariPoolMXBean();
      Servers.await("the pool is full", () -> pool.getTotalConnections() == 1);
      tap.cut();
      assertThrows(ExecutionException.class, running.get(0)::get);
      pool.softEvictConnections();
      shop.covenant.run(null, tx -> shop.insertBoth(2));
      assertItems(2);
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"never", "always"})
  void aSwallowedErrorAfterWhichPostgresGoesOn(String autosave) throws Throwable {
    try (Shop shop =
        new Shop(Shop.CLIENT, Shop.ORDERS + "&autosave=" + autosave, Shop.STOCK, null, 1)) {
      Executable unbound =
          () ->
              shop.connection("orders")
                  .prepareStatement("INSERT INTO jta_item VALUES (?)")
                  .execute();
      for (Executable failing : List.of(unbound, () -> shop.insert("orders", 1))) {
        shop.assertAborts(
            "STATEMENT_FAILED",
            () -> {
              shop.insertBoth(1);
              assertThrows(SQLException.class, failing);
            });
      }
      assertItems();
      shop.jta.begin();
      shop.insertBoth(1);
      shop.sql("orders", "SAVEPOINT \"my point\"");
      assertThrows(SQLException.class, () -> shop.insert("orders", 1));
      shop.sql("orders", "ROLLBACK TRANSACTION TO \"my point\"");
      shop.jta.commit();
      assertItems(1);
    }
  }
}
