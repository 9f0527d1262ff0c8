package covenant.jta;

import static covenant.jta.Shop.assertCode;
import static covenant.jta.Shop.assertItems;
import static covenant.jta.Shop.newKey;
import static jakarta.transaction.Status.STATUS_ACTIVE;
import static jakarta.transaction.Status.STATUS_COMMITTED;
import static jakarta.transaction.Status.STATUS_MARKED_ROLLBACK;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;

import covenant.client.CovenantClient;
import covenant.jta.Shop.Driver;
import covenant.jta.internal.protocol.Global;
import covenant.jta.internal.protocol.Receipts;
import covenant.testing.Servers;
import covenant.testing.Tap;
import covenant.v1.DatabaseOuterClass.Receipt;
import jakarta.transaction.Synchronization;
import java.io.IOException;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.postgresql.PGConnection;

/** A child fails alone, and takes exactly its own work with it. */
class NestedTest extends WithItems {
  private static final Executor THREADS = job -> new Thread(job).start();

  private final Shop shop = Driver.PGJDBC.shop();
  private final Shop service = Driver.PGJDBC.shop();

  private interface Step {
    void run(CovenantTransaction transaction) throws Exception;
  }

  @AfterEach
  void close() {
    shop.close();
    service.close();
  }

  private CovenantTransaction begin() throws Exception {
    shop.jta.begin();
    return shop.covenant.transaction();
  }

  private static void commits(CovenantTransaction parent, String name, Step step) throws Exception {
    try (Nested child = parent.beginNested(name)) {
      step.run(child.transaction());
      child.commit();
    }
  }

  private static void aborts(CovenantTransaction parent, Step step) {
    assertThrows(
        IOException.class,
        () ->
            parent.nested(
                "aborted",
                child -> {
                  step.run(child);
                  throw new IOException("the block's own");
                }));
  }

  private String serve(Call call, Step step) throws Exception {
    try (Joined joined = service.covenant.join(call.context())) {
      step.run(service.covenant.transaction());
      return joined.prepare();
    }
  }

  private Call book(CovenantTransaction caller, int item) throws Exception {
    Call call = caller.call("airline/book");
    call.accept(serve(call, called -> service.insertBoth(item)));
    return call;
  }

  @Test
  void aBatchDoesNotCarryRowsOutOfAnAbortedChildOrIntoOne() throws Throwable {
    String insert = "INSERT INTO jta_item (id) VALUES (1)";
    shop.assertAborts(
        "NESTED",
        () -> {
          Statement batch = shop.connection("orders").createStatement();
          aborts(shop.covenant.transaction(), child -> batch.addBatch(insert));
          assertCode("NESTED", batch::executeBatch);
        });
    shop.assertAborts(
        "NESTED",
        () -> {
          Statement batch = shop.connection("orders").createStatement();
          batch.addBatch(insert);
          aborts(shop.covenant.transaction(), child -> assertCode("NESTED", batch::executeBatch));
        });
    CovenantTransaction root = begin();
    Statement batch = shop.connection("orders").createStatement();
    aborts(root, child -> batch.addBatch("INSERT INTO jta_item (id) VALUES (2)"));
    batch.clearBatch();
    commits(root, null, child -> batch.addBatch(insert));
    batch.executeBatch();
    commits(root, null, child -> batch.executeBatch());
    shop.insert("stock", 1);
    shop.jta.commit();
    assertItems(1);
  }

  @Test
  void aParentGoesOnOnlyAfterTheReleaseOfItsAbortedChildsReceipts() throws Exception {
    String endpoint = Servers.endpoint();
    try (Tap tap = new Tap(endpoint);
        CovenantClient client = CovenantClient.builder().endpoint(tap.redirect(endpoint)).build();
        Shop own = new Shop(client, Shop.ORDERS, Shop.STOCK, "orders", 1)) {
      own.jta.begin();
      tap.loseAnswersTo(Global.LIST_PREFIX);
      aborts(own.covenant.transaction(), child -> book(child, 1));
      assertEquals(1, tap.caught());
      tap.release();
      tap.cut();
      Servers.awaitNothingPrepared();
    }
  }

  @ParameterizedTest
  @EnumSource
  void onlyWorkWhoseAncestorsAllCommittedTakesEffect(Driver driver) throws Exception {
    try (Shop own = driver.shop()) {
      own.jta.begin();
      CovenantTransaction root = own.covenant.transaction();
      // Both branches open two levels down.
      aborts(root, child -> commits(child, null, inner -> own.insertBoth(1)));
      own.insertBoth(2);
      commits(
          root,
          "kept",
          child -> {
            own.insertBoth(3);
            aborts(child, inner -> own.insertBoth(4));
            own.insertBoth(5);
          });
      assertThrows(
          SQLException.class, () -> root.nested("duplicate", c -> own.insert(driver.database, 2)));
      Step careless =
          child -> {
            own.insertBoth(6);
            assertThrows(SQLException.class, () -> own.spoil(driver.database));
          };
      assertCode("STATEMENT_FAILED", () -> commits(root, "careless", careless));
      assertItems();
      own.jta.commit();
      assertItems(2, 3, 5);
      assertEquals(List.of(), Servers.sql("stock", "SELECT xa_id FROM covenant_session"));
    }
  }

  @ParameterizedTest
  @EnumSource
  void anAbortUndoesALockTimeout(Driver driver) throws Exception {
    try (Shop own = driver.shop()) {
      begin();
      shop.insert(driver.database, 1);
      own.covenant.run(
          null,
          Duration.ofSeconds(30),
          Duration.ofMillis(50),
          root -> {
            assertThrows(
                SQLException.class, () -> root.nested(null, c -> own.insert(driver.database, 1)));
            return own.insertBoth(2);
          });
      assertItems(2);
    }
  }

  @Test
  void aChildsReceiptsAreReleasedAndTheParentsCallsAreKept() throws Exception {
    CovenantTransaction root = begin();
    CompletableFuture<Void> childIsOpen = new CompletableFuture<>();
    var hotel =
        root.inParallel(
            THREADS,
            same -> {
              childIsOpen.join();
              return book(shop.covenant.transaction(), 1);
            });
    Call car = root.call();
    List<Call> late = new ArrayList<>();
    aborts(
        root,
        child -> {
          book(child, 2);
          childIsOpen.complete(null);
          hotel.get();
          car.accept(serve(car, called -> service.insertBoth(3)));
          late.add(child.call());
        });
    String receipt = serve(late.get(0), called -> service.insertBoth(4));
    assertCode("ENDED", () -> late.get(0).accept(receipt));
    Servers.await("two calls are released", () -> Servers.prepared().equals(List.of(2, 2)));
    shop.jta.commit();
    assertItems(1, 3);
  }

  @ParameterizedTest
  @EnumSource
  void aChildWaitsWhileAParallelCallMakesTheTransactionGlobal(Driver driver) throws Exception {
    try (Tap tap = driver.tap();
        Shop tapped = driver.shopBehind(tap)) {
      tapped.jta.begin();
      CovenantTransaction root = tapped.covenant.transaction();
      tapped.insert(driver.database, 1);
      tap.hold(driver == Driver.PGJDBC ? "application_name" : "covenant_session");
      var call = root.inParallel(THREADS, same -> book(same, 2));
      Servers.await("the announcement has left", () -> tap.caught() == 1);
      Thread parent = Thread.currentThread();
      THREADS.execute(() -> {
        Servers.await("the child waits", () -> parent.getState() == Thread.State.WAITING);
        tap.release();
      });
      aborts(root, child -> tapped.insertBoth(3));
      call.get();
      tapped.insert(driver.other(), 1);
      tapped.jta.commit();
      assertItems(1, 2);
    }
  }

  @ParameterizedTest
  @EnumSource
  void aChildIsRefusedWhileAParallelStatementRuns(Driver driver) throws Throwable {
    try (Tap tap = driver.tap();
        Shop tapped = driver.shopBehind(tap)) {
      tap.hold("held up");
      tapped.assertAborts(
          "STILL_RUNNING",
          () -> {
            CovenantTransaction root = tapped.covenant.transaction();
            tapped.insertBoth(1);
            var running =
                root.inParallel(THREADS, same -> tapped.sql(driver.database, "SELECT 'held up'"));
            Servers.await("the statement has left", () -> tap.caught() == 1);
            assertCode("STILL_RUNNING", () -> root.beginNested(null));
            tap.release();
            running.exceptionally(error -> null).join();
          });
      assertItems();
    }
  }

  @Test
  void aChildWithUnfinishedWorkOrAMarkIsAbortedAlone() throws Exception {
    CovenantTransaction root = begin();
    List<Runnable> neverRun = new ArrayList<>();
    assertAbortedAlone(root, "CALL_OPEN", CovenantTransaction::call);
    assertAbortedAlone(root, "CALL_OPEN", child -> child.inParallel(neverRun::add, same -> null));
    assertAbortedAlone(root, "NESTED", child -> child.beginNested("left open"));
    assertAbortedAlone(
        root,
        "ROLLBACK_ONLY",
        child -> {
          shop.jta.setRollbackOnly();
          assertEquals(STATUS_MARKED_ROLLBACK, shop.jta.getStatus());
        });
    shop.insertBoth(2);
    shop.jta.commit();
    assertItems(2);
  }

  private void assertAbortedAlone(CovenantTransaction root, String code, Step step) {
    Step writing =
        child -> {
          shop.insertBoth(1);
          step.run(child);
        };
    assertCode(code, () -> commits(root, null, writing));
    assertEquals(STATUS_ACTIVE, shop.jta.getStatus());
  }

  @Test
  void aMisuseFailsTheWholeTransaction() throws Throwable {
    assertFailsAll("NESTED", root -> commits(root, null, child -> root.emit("Whose", "{}")));
    assertFailsAll("NESTED", root -> commits(root, null, child -> root.call()));
    assertFailsAll("NESTED", root -> nest(root, Nested.MAX_DEPTH + 1));
    assertFailsAll("KEY_NOT_FIRST", root -> commits(root, null, child -> child.claim(newKey())));
    assertFailsAll("RECEIPT_MISSING", root -> commits(root, null, c -> c.call().accept(null)));
    assertFailsAll("ENDED_BY_APPLICATION", root -> commits(root, null, c -> c.rollback()));
    assertFailsAll("ENDED", root -> root.nested(null, child -> child).emit("Late", "{}"));
    assertFailsAll(
        "NESTED",
        root -> {
          List<Runnable> parents = new ArrayList<>();
          root.inParallel(parents::add, same -> shop.insert("stock", 2));
          commits(root, null, child -> parents.get(0).run());
        });
    assertFailsAll(
        "STATEMENT_FAILED",
        root -> {
          assertThrows(SQLException.class, () -> shop.spoil("stock"));
          nest(root, 1);
        });
    assertFailsAll(
        "DATABASE_ERROR",
        root -> {
          shop.sql("stock", "SAVEPOINT older");
          commits(root, null, child -> shop.sql("stock", "ROLLBACK TO older"));
        });
    assertFailsAll(
        "BAD_ARGUMENT",
        root -> {
          root.operation("ledger-a", new byte[1]);
          commits(root, null, child -> child.operation("ledger-a", new byte[1]));
        });
    shop.assertAborts(
        "NESTED", () -> book(shop.covenant.transaction().beginNested(null).transaction(), 1));
    assertNull(shop.jta.getTransaction());
    Servers.awaitNothingPrepared();
    assertItems();
  }

  @Test
  void aCommitOnTheDriversOwnConnectionInAChildIsReported() throws Throwable {
    Step committing =
        child -> ((Connection) shop.connection("orders").unwrap(PGConnection.class)).commit();
    assertFailsAll("ENDED_BY_APPLICATION", root -> commits(root, null, committing));
    assertEquals(List.of("1"), Shop.items("orders"));
  }

  @Test
  void aBlockThatHasCommittedAPartIsNotRunAgain() {
    Block<Void, SQLException> committing =
        child -> {
          shop.sql("orders", "INSERT INTO jta_item SELECT count(*) + 1, 0 FROM jta_item");
          ((Connection) shop.connection("orders").unwrap(PGConnection.class)).commit();
          throw new ConflictException("a service answered 409", null);
        };
    assertCode(
        "ENDED_BY_APPLICATION",
        () -> shop.covenant.run(null, root -> root.nested(null, committing)));
    assertEquals(List.of("1"), Shop.items("orders"));
  }

  private void assertFailsAll(String code, Step step) throws Throwable {
    shop.assertAborts(
        code,
        () -> {
          shop.insertBoth(1);
          assertThrows(RuntimeException.class, () -> step.run(shop.covenant.transaction()));
        });
  }

  private static void nest(CovenantTransaction parent, int levels) throws Exception {
    if (levels > 0) {
      commits(parent, null, child -> nest(child, levels - 1));
    }
  }

  @Test
  void synchronizationsAndResourcesEndWithTheirChild() throws Exception {
    List<String> seen = new ArrayList<>();
    CovenantTransaction root = begin();
    commits(root, null, child -> register("kept", seen));
    aborts(root, child -> commits(child, null, inner -> register("dropped", seen)));
    nest(root, Nested.MAX_DEPTH);
    assertEquals(List.of("dropped undone"), seen);
    assertEquals("kept", shop.jta.getResource("last"));
    shop.jta.commit();
    assertEquals(List.of("dropped undone", "kept before", "kept committed"), seen);
  }

  private void register(String name, List<String> seen) {
    shop.jta.putResource("last", name);
    shop.jta.registerInterposedSynchronization(
        new Synchronization() {
          @Override
          public void beforeCompletion() {
            seen.add(name + " before");
          }

          @Override
          public void afterCompletion(int status) {
            seen.add(name + (status == STATUS_COMMITTED ? " committed" : " undone"));
          }
        });
  }

  @Test
  void aReceiptHasTheWorkAndTheTreeOfWhatWasNotAborted() throws Exception {
    Call call = begin().call();
    Step work =
        child -> {
          child.operation("ledger-a", new byte[1]);
          child.emit("Booked", "{}");
          service.sql("stock", "SELECT 1");
        };
    String text =
        serve(
            call,
            called -> {
              aborts(called, work);
              service.sql("orders", "SELECT 1");
              commits(called, "a", child -> commits(child, "b", work));
              commits(called, "c", child -> {});
            });
    Receipt receipt = Receipts.read(text, call.call.child());
    assertEquals(1, receipt.getEventsCount());
    assertEquals(
        List.of("0  [orders] 0", "1 a [] 0", "2 b [ledger-a, stock] 1", "1 c [] 0"),
        receipt.getTree().getNodesList().stream()
            .map(node ->
                "%d %s %s %d"
                    .formatted(
                        node.getDepth(),
                        node.getName(),
                        node.getParticipantsList(),
                        node.getEvents()))
            .toList());
    call.drop(text);
    Servers.awaitNothingPrepared();
  }
}
