package covenant.jta;

import static covenant.jta.Shop.assertCode;
import static covenant.jta.Shop.assertItems;
import static covenant.jta.Shop.inThread;
import static covenant.jta.Shop.newKey;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import covenant.jta.Shop.Driver;
import covenant.testing.Servers;
import java.io.IOException;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** A key takes effect once, and conflicts are repeated. */
class KeysTest extends WithItems {
  @ParameterizedTest
  @EnumSource
  void concurrentRunsOfAKeyTakeEffectOnce(Driver driver) throws Exception {
    try (Shop shop = driver.shop(4)) {
      String key = newKey();
      AtomicInteger next = new AtomicInteger();
      List<Future<Done<Integer>>> runs = new ArrayList<>();
      for (int i = 0; i < 4; i++) {
        runs.add(
            inThread(() -> shop.covenant.run(key, tx -> shop.insertBoth(next.incrementAndGet()))));
      }
      int fresh = 0;
      for (Future<Done<Integer>> run : runs) {
        fresh += run.get().alreadyDone() ? 0 : 1;
        assertEquals(runs.get(0).get().transactionId(), run.get().transactionId());
      }
      assertEquals(1, fresh);
      assertItems(1);
    }
  }

  @ParameterizedTest
  @EnumSource
  void aKeyIsClaimedInsideAJtaTransaction(Driver driver) throws Throwable {
    try (Shop shop = driver.shop()) {
      String key = newKey();
      Executable claim = () -> shop.covenant.transaction().claim(key);
      IOException own = new IOException("the block's own");
      assertSame(
          own,
          assertThrows(
              IOException.class,
              () ->
                  shop.covenant.run(
                      key,
                      tx -> {
                        throw own;
                      })));
      shop.assertAborts(
          "KEY_NOT_FIRST",
          () -> {
            shop.insertBoth(1);
            assertCode("KEY_NOT_FIRST", claim);
          });
      shop.jta.begin();
      claim.execute();
      String id = shop.covenant.transaction().id();
      shop.insertBoth(2);
      shop.jta.commit();
      shop.assertAborts(
          "ALREADY_DONE",
          () -> {
            AlreadyDoneException done = assertThrows(AlreadyDoneException.class, claim);
            assertEquals(List.of(key, id), List.of(done.key(), done.earlierId()));
          });
      for (String bad : List.of("", "a\0b", "é".repeat(128), "\uD800")) {
        assertCode("BAD_ARGUMENT", () -> shop.covenant.run(bad, tx -> shop.insertBoth(3)));
      }
      assertItems(2);
    }
  }

  @Test
  void aKeyThatAnotherRunHoldsIsUnknownWhateverFailsNext() throws Exception {
    try (Shop holder = Driver.PGJDBC.shop();
        Shop shop = Driver.PGJDBC.shop()) {
      String key = newKey();
      shop.covenant.run(null, tx -> shop.insertBoth(1));
      holder.jta.begin();
      holder.covenant.transaction().claim(key);
      // Other sessions of the server may wait too, so only waits for the holder count.
      String held = holder.sql("orders", "SELECT pg_current_xact_id()::text");
      String waiting =
          "SELECT virtualtransaction FROM pg_locks WHERE NOT granted AND transactionid::text = '"
              + held
              + "'";
      Future<?> run =
          inThread(() -> shop.covenant.run(key, Duration.ofSeconds(4), tx -> shop.insertBoth(2)));
      Set<String> waits = new HashSet<>();
      Servers.await(
          "a second run waits for the key",
          () -> waits.addAll(Servers.sql("orders", waiting)) && waits.size() > 1);
      shop.pools.get(0).close();
      Throwable error = assertThrows(ExecutionException.class, run::get).getCause();
      assertInstanceOf(
          KeyInUseException.class,
          assertInstanceOf(UnknownOutcomeException.class, error).getCause());
      assertItems(1);
    }
  }

  @ParameterizedTest
  @EnumSource
  void aDeadlockIsAConflictAndRunRepeatsIt(Driver driver) throws Exception {
    Servers.sql(driver.database, "INSERT INTO jta_item VALUES (1, 0), (2, 0)");
    try (Shop shop = driver.shop(2)) {
      CountDownLatch bothHoldARow = new CountDownLatch(2);
      AtomicInteger runs = new AtomicInteger();
      List<Future<?>> sides = new ArrayList<>();
      for (int first : List.of(1, 2)) {
        sides.add(
            inThread(() ->
                shop.covenant.run(
                    null,
                    tx -> {
                      runs.incrementAndGet();
                      shop.sql(
                          driver.database, "UPDATE jta_item SET n = n + 1 WHERE id = " + first);
                      bothHoldARow.countDown();
                      bothHoldARow.await();
                      try {
                        return shop.sql(
                            driver.database,
                            "UPDATE jta_item SET n = n + 1 WHERE id = " + (3 - first));
                      } catch (SQLException e) {
                        throw new IllegalStateException("as a framework wraps it", e);
                      }
                    })));
      }
      for (Future<?> side : sides) {
        side.get();
      }
      assertTrue(runs.get() > 2);
      assertEquals(List.of("2", "2"), Servers.sql(driver.database, "SELECT n FROM jta_item"));
    }
  }
}
