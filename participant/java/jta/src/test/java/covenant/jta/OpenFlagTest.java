package covenant.jta;

import static covenant.jta.Shop.assertItems;
import static covenant.jta.Shop.items;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import covenant.jta.Shop.Driver;
import java.sql.Blob;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.sql.Statement;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.postgresql.PGConnection;

/** PostgreSQL's open flag is set late, and no hidden end or failure passes for a commit. */
class OpenFlagTest extends WithItems {
  @ParameterizedTest
  @ValueSource(strings = {"orders", "stock"})
  void aHiddenCommitBeforeTheSecondDatabaseIsFound(String then) throws Throwable {
    try (Shop shop = Driver.PGJDBC.shop()) {
      AbortedException error =
          shop.assertAborts(
              "ENDED_BY_APPLICATION",
              () -> {
                shop.insert("orders", 1);
                ((Connection) shop.connection("orders").unwrap(PGConnection.class)).commit();
                shop.insert("orders", 2);
                shop.insert(then, 3);
              });
      assertEquals(Effect.PARTIAL, Errors.effect(error));
      assertEquals(List.of(List.of("1"), List.of()), List.of(items("orders"), items("stock")));
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"call", "text", "batch"})
  void aRollbackToBeforeTheOpenFlagIsNoEnd(String way) throws Throwable {
    try (Shop shop = Driver.PGJDBC.shop()) {
      shop.jta.begin();
      Connection orders = shop.connection("orders");
      shop.insert("orders", 1);
      Savepoint early = orders.setSavepoint("early");
      shop.insert("stock", 1);
      try (Statement statement = orders.createStatement()) {
        switch (way) {
          case "call" -> orders.rollback(early);
          case "text" -> statement.execute("ROLLBACK TO early");
          default -> {
            statement.addBatch("ROLLBACK TO early");
            statement.executeBatch();
          }
        }
      }
      shop.jta.commit();
      assertItems(1);
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"call", "text", "batch"})
  void aRepeatedOpenFlagHidesNoCommit(String way) throws Throwable {
    try (Shop shop = Driver.PGJDBC.shop()) {
      AbortedException error =
          shop.assertAborts(
              "ENDED_BY_APPLICATION",
              () -> {
                Connection orders = shop.connection("orders");
                shop.insert("orders", 1);
                orders.setSavepoint();
                Statement statement = orders.createStatement();
                Connection driver = (Connection) orders.unwrap(PGConnection.class);
                statement.addBatch("SAVEPOINT late");
                statement.addBatch("ROLLBACK TO late");
                driver.commit();
                assertThrows(
                    SQLException.class,
                    () -> {
                      switch (way) {
                        case "call" -> orders.rollback(orders.setSavepoint());
                        case "text" ->
                            orders.createStatement().execute("SAVEPOINT x; ROLLBACK TO x");
                        default -> statement.executeBatch();
                      }
                    });
              });
      assertEquals(Effect.PARTIAL, Errors.effect(error));
      assertEquals(List.of(List.of("1"), List.of()), List.of(items("orders"), items("stock")));
    }
  }

  @Test
  void aFailureThatNoGuardSeesIsNoCommit() throws Throwable {
    try (Shop shop = Driver.PGJDBC.shop()) {
      shop.assertAborts(
          "STATEMENT_FAILED",
          () -> {
            shop.insert("orders", 1);
            ResultSet row = shop.connection("orders").createStatement().executeQuery("SELECT 7");
            row.next();
            Blob missing = row.getBlob(1);
            assertThrows(SQLException.class, missing::length);
          });
      assertItems();
    }
  }
}
