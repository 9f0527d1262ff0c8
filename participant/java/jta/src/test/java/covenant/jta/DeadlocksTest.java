package covenant.jta;

import static covenant.jta.Shop.assertCode;
import static covenant.jta.Shop.assertItems;
import static covenant.jta.Shop.inThread;
import static covenant.jta.Shop.newKey;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import covenant.jta.Shop.Driver;
import covenant.testing.Servers;
import java.io.IOException;
import java.sql.SQLException;
import java.sql.SQLTransactionRollbackException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** Cycles over two databases, which only the coordinator sees. */
class DeadlocksTest extends WithItems {
  /** No lock timeout ends a wait here. */
  private static final Duration LONG = Duration.ofSeconds(40);

  private final CompletableFuture<Void> olderHolds = new CompletableFuture<>();
  private final CompletableFuture<Void> youngerHolds = new CompletableFuture<>();

  private static String otherThan(String database) {
    return database.equals("orders") ? "stock" : "orders";
  }

  private static String add(Shop shop, String database) throws SQLException {
    return shop.sql(database, "UPDATE jta_item SET n = n + 1 WHERE id = 1");
  }

  /** Begins a run that holds the row of one database, and then waits for that of the other. */
  private Future<?> older(Shop shop, String key, String first) {
    BOTH.forEach(database -> Servers.sql(database, "INSERT INTO jta_item VALUES (1, 0)"));
    Future<?> run =
        inThread(() ->
            shop.covenant.run(
                key,
                LONG,
                LONG,
                transaction -> {
                  add(shop, first);
                  olderHolds.complete(null);
                  youngerHolds.join();
                  return add(shop, otherThan(first));
                }));
    olderHolds.join();
    long held = System.currentTimeMillis();
    Servers.await("a new id is younger", () -> System.currentTimeMillis() > held);
    return run;
  }

  @ParameterizedTest
  @EnumSource
  void theYoungerIsRepeatedEvenIfAChildSwallowsItsError(Driver driver) throws Exception {
    try (Shop shop = driver.shop(2)) {
      Future<?> older = older(shop, null, driver.database);
      List<String> ids = new ArrayList<>();
      List<SQLException> errors = new ArrayList<>();
      shop.covenant.run(
          null,
          LONG,
          LONG,
          transaction -> {
            ids.add(transaction.id());
            if (ids.size() > 1) {
              older.get();
            }
            add(shop, otherThan(driver.database));
            youngerHolds.complete(null);
            try {
              transaction.nested(null, child -> add(shop, driver.database));
            } catch (SQLException e) {
              errors.add(e);
            }
            return null;
          });
      assertEquals(2, ids.size());
      assertEquals(ids.get(0).substring(20), ids.get(1).substring(20));
      assertInstanceOf(SQLTransactionRollbackException.class, errors.get(0));
      Throwable deadlock = assertInstanceOf(DeadlockException.class, errors.get(0).getCause());
      assertTrue(deadlock.getMessage().contains("jta_item"), deadlock::getMessage);
      BOTH.forEach(
          database -> assertEquals(List.of("2"), Servers.sql(database, "SELECT n FROM jta_item")));
    }
  }

  @Test
  void aVictimThatWasClaimingItsKeyDoesNotKnowTheOutcome() throws Exception {
    try (Shop shop = Driver.PGJDBC.shop(2)) {
      String key = newKey();
      Future<?> older = older(shop, key, "orders");
      shop.jta.begin();
      add(shop, "stock");
      youngerHolds.complete(null);
      var error = assertCode("KEY_IN_USE", () -> shop.covenant.transaction().claim(key));
      assertInstanceOf(DeadlockException.class, error.getCause());
      shop.jta.rollback();
      older.get();
    }
  }

  @Test
  void aCallerLearnsThatItsServiceWaitedForItAndIsNotRepeated() {
    try (Shop shop = Driver.PGJDBC.shop();
        Shop service = Driver.PGJDBC.shop()) {
      AtomicInteger runs = new AtomicInteger();
      Block<Void, IOException> block =
          transaction -> {
            runs.incrementAndGet();
            Call call = transaction.call();
            try (Joined joined = service.covenant.join(call.context())) {
              shop.insert("stock", 1);
              service.insert("stock", 1);
              call.accept(joined.prepare());
            } catch (SQLException e) {
              call.drop(null);
            }
            throw new IOException("the service answered 409");
          };
      assertTrue(
          assertThrows(DeadlockException.class, () -> shop.covenant.run(null, block))
              .waitedForItself());
      assertEquals(1, runs.get());
      assertItems();
    }
  }

  @Test
  void victimsHaveALimitOfTheirOwn() {
    try (Shop shop = Driver.PGJDBC.shop()) {
      AtomicInteger runs = new AtomicInteger();
      Block<Void, RuntimeException> block =
          transaction -> {
            throw runs.incrementAndGet() <= 2
                ? new ConflictException("ordinary", null)
                : transaction.core.state.victim("a cycle", false, null);
          };
      assertThrows(DeadlockException.class, () -> shop.covenant.run(null, block));
      assertEquals(2 + 1 + Runs.MAX_DEADLOCKS, runs.get());
    }
  }

  @Test
  void aStatementThatIsCancelledForAnotherReasonHasSimplyFailed() throws Throwable {
    try (Shop shop = Driver.PGJDBC.shop()) {
      String cancelled = "SELECT pg_cancel_backend(pg_backend_pid()), pg_sleep(10)";
      shop.assertAborts(
          "STATEMENT_FAILED",
          () ->
              assertEquals(
                  "57014",
                  assertThrows(SQLException.class, () -> shop.sql("orders", cancelled))
                      .getSQLState()));
    }
  }
}
