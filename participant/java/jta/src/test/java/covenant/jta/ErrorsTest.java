package covenant.jta;

import static covenant.jta.Shop.assertCode;
import static covenant.jta.Shop.assertItems;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import covenant.client.CovenantClient;
import covenant.jta.Shop.Driver;
import covenant.testing.Servers;
import jakarta.transaction.Synchronization;
import java.io.IOException;
import java.io.PrintWriter;
import java.io.StringWriter;
import java.net.URI;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.postgresql.PGConnection;

/** An error says what took effect, and nothing that it should not. */
class ErrorsTest extends WithItems {
  /** Throws a checked exception without declaring it, as Kotlin does. */
  @SuppressWarnings("unchecked")
  private static <E extends Throwable> void sneak(Throwable error) throws E {
    throw (E) error;
  }

  private record Throwing(Throwable error) implements Synchronization {
    @Override
    public void beforeCompletion() {}

    @Override
    public void afterCompletion(int status) {
      sneak(error);
    }
  }

  @Test
  void aCommitReturnsWhateverACallbackThrows() throws Throwable {
    try (Shop shop = Driver.PGJDBC.shop()) {
      List<String> notes = new ArrayList<>();
      shop.covenant.observe((outcome, reason, isGlobal, duration) -> sneak(new Error()));
      shop.covenant.observe((outcome, reason, isGlobal, duration) ->
          notes.add(outcome + " " + reason + " " + isGlobal));
      Block<Integer, Exception> block =
          tx -> {
            tx.registerSynchronization(new Throwing(new NoClassDefFoundError()));
            tx.registerSynchronization(new Throwing(new IOException()));
            tx.registerSynchronization(new Throwing(new ConflictException("to repeat", null)));
            tx.registerSynchronization(new ContractTest.Noting("last", notes, () -> {}));
            return shop.insertBoth(Shop.items("orders").size());
          };
      shop.covenant.run(null, block);
      assertEquals(List.of("last", "committed  true", "last3"), notes);
      shop.jta.begin();
      block.run(shop.covenant.transaction());
      shop.jta.commit();
      assertItems(0, 1);
      shop.assertAborts("ROLLBACK_ONLY", shop.jta::setRollbackOnly);
      assertEquals("rolled_back ROLLBACK_ONLY false", notes.get(notes.size() - 1));
    }
  }

  @ParameterizedTest
  @EnumSource
  void aDriversErrorKeepsItsTypeAndHasAReason(Driver driver) throws Exception {
    try (Shop holder = driver.shop();
        Shop shop = driver.shop()) {
      holder.jta.begin();
      holder.insert(driver.database, 1);
      List<Throwable> errors = new ArrayList<>();
      Executable waits = () -> shop.insert(driver.database, 1);
      Block<Void, IOException> block =
          tx -> {
            errors.add(new RuntimeException(assertThrows(SQLException.class, waits)));
            throw new IOException("the block's own");
          };
      Throwable own =
          assertThrows(
              IOException.class, () -> shop.covenant.run(null, null, Duration.ofMillis(50), block));
      assertEquals("CONFLICT", Errors.reason(errors.get(0)));
      assertEquals(List.of("", Effect.NOTHING), List.of(Errors.reason(own), Errors.effect(own)));
    }
  }

  @ParameterizedTest
  @EnumSource(names = {"MARIADB", "CONNECTOR_J"})
  void aTableWithoutTransactionsIsPartialAlsoIfTheBlockFails(Driver driver) {
    Servers.table("stock", "jta_old", "(id int) ENGINE = MyISAM");
    try (Shop shop = driver.shop()) {
      Block<Void, SQLException> block =
          tx -> {
            shop.sql("stock", "INSERT INTO jta_old VALUES (" + shop.insertBoth(1) + ")");
            throw new ConflictException("a service answered 409", null);
          };
      var error = assertCode("NOT_TRANSACTIONAL", () -> shop.covenant.run(null, block));
      assertEquals(Effect.PARTIAL, error.effect());
      assertEquals(List.of("1"), Servers.sql("stock", "SELECT id FROM jta_old"));
    } finally {
      Servers.sql("stock", "DROP TABLE jta_old");
    }
  }

  @ParameterizedTest
  @EnumSource(names = {"MARIADB", "CONNECTOR_J"})
  void mysqlForgivesOnlyErrorsThatLostNoOtherWork(Driver driver) throws Throwable {
    String twice = "INSERT INTO jta_item (id) VALUES (2); INSERT INTO jta_item (id) VALUES (1)";
    Servers.sql("stock", "DROP PROCEDURE IF EXISTS jta_twice");
    Servers.sql("stock", "CREATE PROCEDURE jta_twice() BEGIN " + twice + "; END");
    try (Shop shop =
        new Shop(Shop.CLIENT, Shop.ORDERS, driver.stockUrl + "&allowMultiQueries=true", null, 1)) {
      for (String half : List.of(twice, "CALL jta_twice()", "SELECT '#'; " + twice)) {
        shop.assertAborts(
            "STATEMENT_FAILED",
            () -> {
              shop.insertBoth(1);
              assertThrows(SQLException.class, () -> shop.sql("stock", half));
            });
      }
      shop.jta.begin();
      shop.insertBoth(1);
      Connection connection = shop.connection("stock");
      var savepoint = connection.setSavepoint();
      connection.releaseSavepoint(savepoint);
      for (String probe :
          List.of(
              "/* ; */ insert INTO jta_item (id) VALUES (LENGTH(';'));",
              "(SELECT nothing FROM jta_item)",
              "WITH a AS (SELECT 1) SELECT nothing FROM a")) {
        assertThrows(SQLException.class, () -> connection.prepareStatement(probe).execute());
      }
      shop.jta.commit();
      assertItems(1);
    }
  }

  @Test
  void aCommitBehindTheGuardIsPartialInOneDatabaseToo() {
    try (Shop shop = Driver.PGJDBC.shop()) {
      for (boolean fails : List.of(false, true)) {
        Block<Void, SQLException> block =
            tx -> {
              shop.insert("orders", fails ? 2 : 1);
              ((Connection) shop.connection("orders").unwrap(PGConnection.class)).commit();
              if (fails) {
                throw new ConflictException("a service answered 409", null);
              }
              return null;
            };
        var error = assertCode("ENDED_BY_APPLICATION", () -> shop.covenant.run(null, block));
        assertEquals(Effect.PARTIAL, error.effect());
      }
    }
  }

  @Test
  void aCalledServiceRefusesASharedLockThatItWouldLose() throws Exception {
    try (Shop shop = Driver.MARIADB.shop();
        Shop service = Driver.MARIADB.shop()) {
      shop.jta.begin();
      Call call = shop.covenant.transaction().call();
      try (Joined joined = service.covenant.join(call.context())) {
        service.covenant.transaction().setReadOnly();
        service.sql("stock", "SELECT 'lock in share mode' FROM jta_item");
        assertCode(
            "SHARED_LOCK",
            () -> service.sql("stock", "SELECT id FROM jta_item lock /**/ in share\nmode"));
        assertCode("SHARED_LOCK", joined::prepare);
      }
    }
  }

  private static void assertHides(Executable failing) {
    StringWriter trace = new StringWriter();
    assertThrows(Exception.class, failing).printStackTrace(new PrintWriter(trace));
    assertFalse(trace.toString().matches("(?s).*(Xk3v|Zr8w).*"), trace::toString);
  }

  @Test
  void noErrorShowsAPartOfAPassword() {
    URI stock = URI.create(Servers.variable("STOCK_URL"));
    String place = stock.getHost() + ":" + stock.getPort();
    // No driver can parse these, so none tries to connect.
    for (String url :
        List.of(
            "jdbc:mariadb://app:Xk3v/Zr8w@" + place + "/stock",
            "jdbc:mariadb:/" + place + "/stock?user=app&password=Xk3vZr8w",
            "jdbc:mysql://app:Xk3v?Zr8w@" + place + "/stock",
            "jdbc:postgres://" + place + "/orders?password=Xk3v;Zr8w",
            "postgres://app:Xk3vZr8w@" + place + "/orders")) {
      try (Shop shop = new Shop(Shop.CLOSED, url, Shop.STOCK, null, 1)) {
        assertHides(() -> shop.connection("orders"));
        assertHides(() -> shop.covenant.run(null, tx -> shop.insert("orders", 1)));
      }
    }
    for (String endpoint : List.of("http://app:Xk3v/Zr8w@" + place, "app:Xk3vZr8w@" + place)) {
      assertHides(() -> CovenantClient.builder().endpoint(endpoint).build());
    }
    try (Shop shop =
        new Shop(Shop.CLOSED, Shop.ORDERS, Shop.STOCK + "&password=Xk3vZr8w", null, 1)) {
      assertTrue(
          assertThrows(SQLException.class, () -> shop.connection("stock"))
              .getMessage()
              .contains("Access denied"));
    }
  }
}
