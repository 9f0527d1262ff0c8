package covenant.jta;

import static covenant.jta.Shop.assertCode;
import static covenant.jta.Shop.assertItems;
import static covenant.jta.Shop.inThread;
import static covenant.jta.Shop.items;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import covenant.jta.Shop.Driver;
import covenant.ledger.v1.Ledger;
import covenant.testing.Servers;
import covenant.v1.Types;
import jakarta.transaction.InvalidTransactionException;
import jakarta.transaction.NotSupportedException;
import jakarta.transaction.RollbackException;
import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import jakarta.transaction.SystemException;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import javax.transaction.xa.XAResource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** What Jakarta Transactions prescribes, and what a commit consists of. */
class ContractTest extends WithItems {
  @ParameterizedTest
  @EnumSource
  void bothCommitOrNeither(Driver driver) throws Throwable {
    try (Shop shop = driver.shop()) {
      for (int item = 1; item <= 2; item++) {
        shop.jta.begin();
        shop.insertBoth(item);
        assertEquals("" + item, shop.sql(driver.database, "SELECT count(*) FROM jta_item"));
        assertEquals(item - 1, items(driver.database).size());
        CovenantTransaction transaction = shop.covenant.transaction();
        shop.jta.commit();
        assertEquals(Status.STATUS_COMMITTED, transaction.getStatus());
        assertEquals(List.of(), transaction.pending());
      }
      shop.jta.begin();
      shop.insertBoth(3);
      shop.jta.rollback();
      shop.assertAborts(
          "ROLLBACK_ONLY",
          () -> {
            shop.insertBoth(4);
            shop.jta.setRollbackOnly();
            assertTrue(shop.jta.getRollbackOnly());
          });
      assertEquals(Status.STATUS_NO_TRANSACTION, shop.jta.getStatus());
      assertItems(1, 2);
    }
  }

  @ParameterizedTest
  @EnumSource
  void onlyWhatNeedsTwoPhasesReachesTheCoordinator(Driver driver) throws Exception {
    try (Shop shop = driver.shop()) {
      assertEquals(
          List.of(), participants(shop.covenant.run(null, tx -> shop.insert(driver.database, 1))));
      assertEquals(List.of("1"), items(driver.database));
      Done<?> reading =
          shop.covenant.run(null, tx -> shop.sql("orders", "SELECT 1") + shop.insert("stock", 2));
      assertEquals(List.of("stock"), participants(reading));
      Done<?> uncounted =
          shop.covenant.run(
              null,
              tx ->
                  shop.sql("orders", "INSERT INTO jta_item VALUES (3) RETURNING id")
                      + shop.insert("stock", 3));
      assertEquals(BOTH, participants(uncounted));
      assertTrue(items("orders").contains("3"));
    }
  }

  @Test
  void aBranchWorksThroughPgBouncer() throws Exception {
    // Before release 1.21, PgBouncer loses prepared statements.
    String pooled = Servers.jdbcUrl("POOLED_ORDERS_URL") + "&prepareThreshold=0";
    try (Shop shop = new Shop(Shop.CLIENT, pooled, Shop.STOCK, "orders", 4)) {
      List<Future<?>> runs = new ArrayList<>();
      for (int item : List.of(1, 2, 3, 4, 5, 6, 7, 8)) {
        runs.add(inThread(() -> shop.covenant.run(Shop.newKey(), tx -> shop.insertBoth(item))));
      }
      for (Future<?> run : runs) {
        run.get();
      }
      assertItems(1, 2, 3, 4, 5, 6, 7, 8);
    }
  }

  private static List<String> participants(Done<?> done) {
    return Shop.CLIENT.get(done.transactionId()).view().getBranchesList().stream()
        .map(Types.BranchStatus::getParticipant)
        .toList();
  }

  @ParameterizedTest
  @EnumSource
  void connectionsKeepTheirOwnSettings(Driver driver) throws Exception {
    String settings =
        driver == Driver.PGJDBC
            ? "SELECT pg_backend_pid() || current_setting('lock_timeout') ||"
                + " current_setting('statement_timeout')"
            : "SELECT CONCAT_WS(' ', CONNECTION_ID(), @@innodb_lock_wait_timeout, @@wait_timeout,"
                + " @@autocommit, @@lock_wait_timeout)";
    for (boolean autoCommit : List.of(true, false)) {
      try (Shop shop = driver.shop()) {
        shop.pools.forEach(pool -> pool.setAutoCommit(autoCommit));
        String before = shop.sql(driver.database, settings);
        for (int run = 0; run < 2; run++) {
          Done<String> done =
              shop.covenant.run(
                  null,
                  tx -> {
                    shop.insertBoth(items("orders").size());
                    return shop.sql(driver.database, settings);
                  });
          assertTrue(done.value().contains(driver == Driver.PGJDBC ? "5s" : " 5 "), done.value());
        }
        assertEquals(before, shop.sql(driver.database, settings));
        try (Connection outside = shop.connection(driver.database)) {
          assertEquals(autoCommit, outside.getAutoCommit());
        }
      }
    }
    assertItems(0, 1, 2, 3);
  }

  @ParameterizedTest
  @EnumSource
  void readOnlyAndIsolationLastForOneTransaction(Driver driver) throws Exception {
    try (Shop shop = driver.shop()) {
      Done<?> reading =
          shop.covenant.run(
              null,
              tx -> {
                tx.setReadOnly();
                return shop.sql("orders", "SELECT 1")
                    + shop.sql("stock", "SELECT count(*) FROM jta_item");
              });
      assertEquals(List.of(), participants(reading));
      shop.jta.begin();
      shop.covenant.transaction().setReadOnly();
      assertThrows(SQLException.class, () -> shop.insert(driver.database, 1));
      shop.jta.rollback();
      String count = "SELECT count(*) FROM jta_item";
      boolean isPostgres = driver == Driver.PGJDBC;
      for (boolean isSet : List.of(true, false)) {
        shop.jta.begin();
        Connection connection = shop.connection(driver.database);
        if (isSet) {
          connection.setTransactionIsolation(
              isPostgres
                  ? Connection.TRANSACTION_REPEATABLE_READ
                  : Connection.TRANSACTION_READ_COMMITTED);
        }
        String before = shop.sql(driver.database, count);
        Servers.sql(driver.database, "INSERT INTO jta_item (id) VALUES (" + (isSet ? 1 : 2) + ")");
        assertEquals(isSet == isPostgres, before.equals(shop.sql(driver.database, count)));
        assertThrows(
            SQLException.class,
            () -> connection.setTransactionIsolation(Connection.TRANSACTION_SERIALIZABLE));
        shop.insertBoth(isSet ? 3 : 4);
        shop.jta.commit();
      }
      assertEquals(List.of("1", "2", "3", "4"), items(driver.database));
    }
  }

  @Test
  void aSuspendedTransactionIsIndependentAndMayMoveToAnotherThread() throws Exception {
    try (Shop shop = Driver.PGJDBC.shop(2)) {
      shop.jta.begin();
      shop.insertBoth(1);
      shop.jta.putResource("name", "outer");
      assertThrows(NotSupportedException.class, shop.jta::begin);
      assertThrows(IllegalStateException.class, () -> shop.covenant.run(null, tx -> 0));
      CovenantTransaction outer = shop.jta.suspend();
      assertNull(shop.jta.getTransactionKey());
      shop.jta.begin();
      assertNull(shop.jta.getResource("name"));
      assertThrows(IllegalStateException.class, () -> shop.jta.resume(outer));
      shop.insertBoth(2);
      shop.jta.commit();
      assertItems(2);
      inThread(
              () -> {
                shop.jta.resume(outer);
                assertEquals("outer", shop.jta.getResource("name"));
                shop.insertBoth(3);
                shop.jta.commit();
                return null;
              })
          .get();
      assertItems(1, 2, 3);
      assertThrows(InvalidTransactionException.class, () -> shop.jta.resume(outer));
      assertThrows(IllegalStateException.class, outer::commit);
      assertThrows(IllegalStateException.class, shop.jta::commit);
      assertThrows(IllegalStateException.class, shop.jta::rollback);
    }
  }

  /** Notes its calls. */
  record Noting(String name, List<String> notes, Executable before) implements Synchronization {
    @Override
    public void beforeCompletion() {
      notes.add(name);
      try {
        before.execute();
      } catch (Throwable e) {
        throw new IllegalStateException(e);
      }
    }

    @Override
    public void afterCompletion(int status) {
      notes.add(name + status);
    }
  }

  @Test
  void synchronizationsRunInOrderAndMayStillWork() throws Throwable {
    try (Shop shop = Driver.PGJDBC.shop()) {
      List<String> notes = new ArrayList<>();
      shop.jta.begin();
      CovenantTransaction transaction = shop.jta.getTransaction();
      shop.jta.registerInterposedSynchronization(
          new Noting("interposed", notes, () -> shop.insert("stock", 1)));
      Noting late = new Noting("late", notes, () -> shop.insert("orders", 1));
      transaction.registerSynchronization(
          new Noting("first", notes, () -> transaction.registerSynchronization(late)));
      shop.jta.suspend().commit();
      assertEquals(List.of("first", "late", "interposed", "interposed3", "first3", "late3"), notes);
      notes.clear();
      shop.assertAborts(
          "ROLLBACK_ONLY",
          () -> {
            shop.insertBoth(2);
            shop.jta.registerInterposedSynchronization(
                new Noting("marks", notes, shop.jta::setRollbackOnly));
          });
      shop.assertAborts(
          "BEFORE_COMPLETION_FAILED",
          () -> {
            shop.insertBoth(2);
            shop.jta.registerInterposedSynchronization(
                new Noting("fails", notes, () -> shop.insertBoth(1)));
          });
      shop.assertAborts(
          "ROLLBACK_ONLY",
          () -> {
            shop.jta.setRollbackOnly();
            assertThrows(
                RollbackException.class,
                () -> shop.jta.getTransaction().registerSynchronization(late));
            shop.jta.registerInterposedSynchronization(late);
          });
      assertEquals(List.of("marks", "marks4", "fails", "fails4", "late4"), notes);
      assertItems(1);
    }
  }

  @Test
  void aForeignResourceIsRefusedByName() throws Throwable {
    XAResource resource =
        (XAResource)
            Proxy.newProxyInstance(
                getClass().getClassLoader(),
                new Class<?>[] {XAResource.class},
                (self, method, arguments) -> {
                  throw new AssertionError(method);
                });
    try (Shop shop = Driver.PGJDBC.shop()) {
      shop.assertAborts(
          "FOREIGN_RESOURCE",
          () -> {
            shop.insertBoth(1);
            var refusal =
                assertThrows(
                    SystemException.class,
                    () -> shop.jta.getTransaction().enlistResource(resource));
            assertTrue(refusal.getMessage().contains(resource.getClass().getName()));
          });
      assertItems();
    }
  }

  @Test
  void theDeadlineEndsAStatementAndFreesTheConnectionsOfAForgottenTransaction() throws Throwable {
    try (Shop shop = Driver.PGJDBC.shop()) {
      assertThrows(SystemException.class, () -> shop.jta.setTransactionTimeout(-1));
      shop.covenant.run(null, tx -> shop.insertBoth(1));
      shop.jta.setTransactionTimeout(3);
      shop.assertAborts(
          "DEADLINE_EXCEEDED",
          () -> {
            shop.insertBoth(2);
            assertThrows(SQLException.class, () -> shop.sql("orders", "SELECT pg_sleep(60)"));
            inThread(() -> shop.covenant.run(null, tx -> shop.insertBoth(2))).get();
            assertEquals(Status.STATUS_MARKED_ROLLBACK, shop.jta.getStatus());
            assertCode("DEADLINE_EXCEEDED", () -> shop.insert("stock", 3));
          });
      assertItems(1, 2);
    }
  }

  private static byte[] transfer(long amount) {
    Ledger.Leg.Builder leg = Ledger.Leg.newBuilder().setAmount(amount).setCurrency("THB");
    return Ledger.Operation.newBuilder()
        .addLegs(leg.setAccount("alice").setDirection(Ledger.Direction.DIRECTION_DEBIT))
        .addLegs(leg.setAccount("bob").setDirection(Ledger.Direction.DIRECTION_CREDIT))
        .build()
        .toByteArray();
  }

  @Test
  void aLedgerAndAnEventCommitWithTheSqlOrNotAtAll() throws Throwable {
    try (Shop shop = Driver.PGJDBC.shop()) {
      shop.assertAborts(
          "INSUFFICIENT_FUNDS",
          () -> {
            shop.insertBoth(1);
            shop.covenant.transaction().operation("ledger-a", transfer(1_000_000_000_000L));
          });
      Servers.awaitNothingPrepared();
      Done<?> done =
          shop.covenant.run(
              null,
              tx -> {
                tx.operation("ledger-a", transfer(1));
                tx.emit("OrderPlaced", "{}");
                return shop.insertBoth(2);
              });
      assertEquals(List.of("ledger-a", "orders", "stock"), participants(done));
      assertItems(2);
      Done<?> reading =
          shop.covenant.run(
              null,
              tx -> {
                tx.emit("Looked", "{}");
                return shop.sql("orders", "SELECT 1");
              });
      assertEquals(List.of("orders"), participants(reading));
      shop.assertAborts("NO_BRANCH", () -> shop.covenant.transaction().emit("Alone", "{}"));
      shop.assertAborts(
          "BAD_ARGUMENT",
          () -> assertCode("BAD_ARGUMENT", () -> shop.covenant.transaction().emit("", "{}")));
      shop.assertAborts(
          "PARTICIPANT_UNKNOWN",
          () -> {
            shop.insertBoth(3);
            shop.covenant.transaction().operation("nobody", new byte[1]);
          });
      assertItems(2);
    }
  }

  @Test
  void aMarkFromAnotherThreadRollsBackOrIsRefused() throws Exception {
    try (Shop shop = Driver.PGJDBC.shop()) {
      for (int round = 0; round < 300; round++) {
        shop.jta.begin();
        CovenantTransaction transaction = shop.covenant.transaction();
        CyclicBarrier start = new CyclicBarrier(2);
        transaction.registerSynchronization(new Noting("race", new ArrayList<>(), start::await));
        Future<?> mark =
            inThread(() -> {
              start.await();
              transaction.setRollbackOnly();
              return null;
            });
        try {
          shop.jta.commit();
          assertInstanceOf(
              IllegalStateException.class,
              assertThrows(ExecutionException.class, mark::get).getCause());
        } catch (RollbackException e) {
          assertNull(mark.get());
        }
      }
    }
  }

  @Test
  void runWorksInAThreadWhoseTransactionAnotherThreadHasEnded() throws Exception {
    try (Shop shop = Driver.PGJDBC.shop()) {
      shop.jta.begin();
      CovenantTransaction ended = shop.covenant.transaction();
      inThread(Executors.callable(ended::rollback)).get();
      shop.covenant.run(null, tx -> shop.insertBoth(1));
      assertItems(1);
    }
  }
}
