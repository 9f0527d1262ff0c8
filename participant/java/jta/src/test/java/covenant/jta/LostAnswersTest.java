package covenant.jta;

import static covenant.jta.Shop.assertCode;
import static covenant.jta.Shop.assertItems;
import static covenant.jta.Shop.inThread;
import static covenant.jta.Shop.items;
import static covenant.jta.Shop.newKey;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import covenant.client.CovenantClient;
import covenant.jta.Shop.Driver;
import covenant.jta.internal.protocol.Global;
import covenant.testing.Servers;
import covenant.testing.Tap;
import jakarta.transaction.HeuristicMixedException;
import jakarta.transaction.Status;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** Whatever the network loses, each answer is true. */
class LostAnswersTest extends WithItems {
  private static final String EXECUTE = Global.LIST_PREFIX;

  private final Tap tap = new Tap(Servers.endpoint());
  private final CovenantClient client =
      CovenantClient.builder()
          .endpoint(tap.redirect(Servers.endpoint()))
          .timeout(Duration.ofSeconds(3))
          .build();

  LostAnswersTest() throws IOException {}

  @AfterEach
  void close() throws IOException {
    client.close();
    tap.close();
  }

  private Shop shop(CovenantClient of) {
    return new Shop(of, Shop.ORDERS, Shop.STOCK, "orders", 1);
  }

  @Test
  void aLostAnswerIsUnknownAndTouchesNoBranch() throws Exception {
    try (Shop shop = shop(client)) {
      tap.hold(EXECUTE);
      List<String> notes = new ArrayList<>();
      shop.jta.begin();
      shop.insertBoth(1);
      shop.jta.registerInterposedSynchronization(new ContractTest.Noting("", notes, () -> {}));
      String id = shop.covenant.transaction().id();
      assertEquals(
          id, assertThrows(UnknownOutcomeException.class, shop.jta::commit).transactionId());
      assertEquals(List.of("", "" + Status.STATUS_UNKNOWN), notes);
      assertEquals(List.of(1, 1), Servers.prepared());
      tap.releaseWithoutCancellations();
      Servers.awaitNothingPrepared();
      assertItems(1);
    }
  }

  @Test
  void aLostAnswerIsSettledByTheKey() throws Exception {
    try (Shop shop = shop(client)) {
      tap.loseAnswersTo(EXECUTE);
      AtomicInteger runs = new AtomicInteger();
      Done<Integer> done =
          shop.covenant.run(newKey(), tx -> shop.insertBoth(runs.incrementAndGet()));
      assertEquals(1, done.value());
      assertFalse(done.alreadyDone());
      assertTrue(tap.caught() > 0);
      Servers.awaitNothingPrepared();
      assertItems(1);
    }
  }

  @Test
  void branchesAreRolledBackAtOnceIfNothingWasSent() throws Throwable {
    try (Shop shop = shop(client)) {
      shop.assertAborts(
          "COORDINATOR_UNREACHABLE",
          () -> {
            shop.insertBoth(1);
            client.close();
          });
      assertItems();
    }
  }

  @Test
  void aBranchThatWasFinishedByHandIsNeverASuccessOrARollback() throws Exception {
    String endpoint = tap.redirect(Servers.endpoint());
    try (CovenantClient slow = CovenantClient.builder().endpoint(endpoint).build();
        Shop shop = shop(slow)) {
      tap.hold(EXECUTE);
      Future<?> run = inThread(() -> shop.covenant.run(null, tx -> shop.insertBoth(1)));
      Servers.await("Execute has left", () -> tap.caught() == 1);
      String gid = Servers.sql("orders", "SELECT gid FROM pg_prepared_xacts").get(0);
      Servers.sql("orders", "COMMIT PREPARED '" + gid + "'");
      tap.release();
      assertInstanceOf(
          HeuristicMixedException.class,
          assertThrows(ExecutionException.class, run::get).getCause());
      Servers.awaitNothingPrepared();
      assertEquals(List.of(), items("stock"));
    }
  }

  @ParameterizedTest
  @EnumSource
  void aConnectionThatBreaksInACommitAloneIsUnknownAndInAPrepareIsARollback(Driver driver)
      throws Exception {
    try (Tap toDatabase = driver.tap();
        Shop shop = driver.shopBehind(toDatabase)) {
      toDatabase.loseAnswersTo(driver == Driver.PGJDBC ? "COMMIT" : "ONE PHASE");
      Future<?> alone =
          inThread(() -> shop.covenant.run(null, tx -> shop.insert(driver.database, 1)));
      Servers.await("it has committed", () -> !items(driver.database).isEmpty());
      toDatabase.cut();
      assertInstanceOf(
          UnknownOutcomeException.class,
          assertThrows(ExecutionException.class, alone::get).getCause());

      toDatabase.loseAnswersTo("PREPARE ");
      Future<?> both = inThread(() -> shop.covenant.run(null, tx -> shop.insertBoth(2)));
      Servers.await(
          "it is prepared", () -> Servers.prepared().get(BOTH.indexOf(driver.database)) == 1);
      toDatabase.release();
      toDatabase.cut();
      assertCode("DATABASE_ERROR", both::get);
      assertEquals(List.of("1"), items(driver.database));
    }
  }

  @Test
  void aCoordinatorThatComesLateIsFoundInTheBackground() throws Throwable {
    try (Shop shop = shop(client)) {
      tap.refuse();
      AbortedException error =
          shop.assertAborts(
              "COORDINATOR_UNREACHABLE",
              () -> {
                shop.insert("stock", 1);
                tap.release();
                Servers.await("it has asked", () -> shop.covenant.setup.directory.known() != null);
                assertCode("COORDINATOR_UNREACHABLE", () -> shop.insert("orders", 1));
              });
      assertTrue(error.getMessage().contains("a repeat will work"), error::getMessage);
      shop.jta.begin();
      shop.insert("stock", 2);
      shop.insert("orders", 2);
      shop.jta.commit();
      assertItems(2);
    }
  }

  /** Only on MySQL can this fail, because MariaDB needs no fence. */
  @Test
  void aPreparedBranchDoesNotHoldUpTheNextUserOfItsConnection() throws Exception {
    try (CovenantClient slow =
            CovenantClient.builder().endpoint(tap.redirect(Servers.endpoint())).build();
        Shop shop = shop(slow)) {
      tap.hold(EXECUTE);
      Block<Integer, Exception> both =
          tx -> tx.nested(null, child -> shop.insert("stock", 1)) + shop.insert("orders", 1);
      Future<?> first = inThread(() -> shop.covenant.run(null, both));
      Servers.await("the first is prepared", () -> tap.caught() > 0);
      try {
        shop.jta.setTransactionTimeout(5);
        shop.jta.begin();
        shop.covenant.transaction().nested(null, child -> shop.insert("stock", 2));
        shop.jta.commit();
      } finally {
        tap.release();
        first.get();
      }
      assertEquals(List.of("1", "2"), items("stock"));
      assertEquals(List.of(), Servers.sql("stock", "SELECT xa_id FROM covenant_session"));
    }
  }
}
