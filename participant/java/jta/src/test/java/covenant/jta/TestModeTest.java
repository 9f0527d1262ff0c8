package covenant.jta;

import static covenant.jta.Shop.assertCode;
import static covenant.jta.Shop.assertItems;
import static covenant.jta.Shop.inThread;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.protobuf.ByteString;
import covenant.jta.Shop.Driver;
import covenant.testing.Servers;
import covenant.v1.Types.Event;
import jakarta.transaction.HeuristicMixedException;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** An application's tests, without a coordinator and without the agent's tables. */
class TestModeTest extends WithItems {
  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void everythingCommitsOrNothingDoes(boolean onH2) throws Throwable {
    String orders = onH2 ? Shop.h2() : Servers.jdbcUrl("OTHER_ORDERS_URL");
    try (Shop shop =
        new Shop(Shop.CLOSED, orders, Servers.jdbcUrl("OTHER_STOCK_URL"), "orders", 1)) {
      TestMode mode = TestMode.enable(shop.covenant);
      for (String database : BOTH) {
        shop.sql(database, "DROP TABLE IF EXISTS jta_item");
        shop.sql(database, "CREATE TABLE jta_item (id int PRIMARY KEY)");
      }
      Block<Integer, SQLException> sale =
          tx -> {
            tx.emit("Sold", "{}");
            tx.operation("ledger-a", new byte[1]);
            tx.call().accept(null);
            return shop.insertBoth(1);
          };
      assertThrows(
          SQLException.class,
          () -> shop.covenant.run("sale", tx -> sale.run(tx) + shop.insertBoth(1)));
      shop.assertAborts(
          "STATEMENT_FAILED",
          () -> {
            sale.run(shop.covenant.transaction());
            assertThrows(SQLException.class, () -> shop.spoil("stock"));
          });
      assertCode(
          "ENDED_BY_APPLICATION",
          () -> shop.covenant.run(null, tx -> sale.run(tx) + shop.sql("stock", "commit")));
      assertFalse(shop.covenant.run("sale", sale).alreadyDone());
      assertTrue(shop.covenant.run("sale", sale).alreadyDone());
      for (String database : BOTH) {
        assertEquals("1", shop.sql(database, "SELECT count(*) FROM jta_item"));
      }
      assertEquals(List.of("sale"), mode.events().stream().map(Event::getSubject).toList());
      assertEquals(
          List.of(new TestMode.Operation("ledger-a", ByteString.copyFrom(new byte[1]))),
          mode.operations());
      mode.clear();
      assertEquals(List.of(), mode.events());
      assertFalse(shop.covenant.run("sale", tx -> 0).alreadyDone());
    }
  }

  @Test
  void aSecondRunWaitsForTheKey() throws Exception {
    try (Shop shop = new Shop(Shop.CLOSED, Shop.ORDERS, Shop.STOCK, "orders", 2)) {
      TestMode.enable(shop.covenant);
      shop.jta.begin();
      shop.covenant.transaction().claim("held");
      Future<Done<Integer>> second =
          inThread(() ->
              shop.covenant.run("held", null, Duration.ofSeconds(60), tx -> shop.insertBoth(2)));
      shop.insertBoth(1);
      shop.jta.commit();
      assertTrue(second.get().alreadyDone());
      assertItems(1);
    }
  }

  @Test
  void aCommitThatFailsAfterAnotherIsPartial() {
    Servers.table("orders", "jta_seat", "(id int UNIQUE DEFERRABLE INITIALLY DEFERRED)");
    try (Shop shop = Driver.PGJDBC.shop()) {
      TestMode.enable(shop.covenant);
      Block<String, SQLException> block =
          tx ->
              shop.insert("stock", 1) + shop.sql("orders", "INSERT INTO jta_seat VALUES (1), (1)");
      assertEquals(
          Effect.PARTIAL,
          Errors.effect(
              assertThrows(HeuristicMixedException.class, () -> shop.covenant.run(null, block))));
    }
  }

  @Test
  void itStaysOutOfProduction() throws Exception {
    try (Shop production = Driver.PGJDBC.shop();
        Shop tested = Driver.PGJDBC.shop()) {
      Future<?> outsideTests =
          inThread(Executors.callable((Runnable) () -> TestMode.enable(production.covenant)));
      assertInstanceOf(
          IllegalStateException.class,
          assertThrows(ExecutionException.class, outsideTests::get).getCause());
      TestMode.enable(tested.covenant);
      for (List<Shop> pair : List.of(List.of(production, tested), List.of(tested, production))) {
        pair.get(0).jta.begin();
        String context = pair.get(0).covenant.transaction().call().context();
        pair.get(0).jta.rollback();
        assertCode("OTHER_LOG", () -> pair.get(1).covenant.join(context));
      }
    }
  }
}
