package covenant.jta;

import static covenant.jta.Shop.assertCode;
import static covenant.jta.Shop.assertNoEffect;
import static covenant.jta.Shop.items;
import static javax.transaction.xa.XAException.XAER_RMFAIL;
import static javax.transaction.xa.XAException.XA_HEURCOM;
import static javax.transaction.xa.XAException.XA_HEURHAZ;
import static javax.transaction.xa.XAException.XA_HEURMIX;
import static javax.transaction.xa.XAException.XA_HEURRB;
import static javax.transaction.xa.XAException.XA_RBDEADLOCK;
import static javax.transaction.xa.XAException.XA_RBROLLBACK;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import covenant.client.Outcome;
import covenant.jta.Shop.Driver;
import covenant.jta.internal.protocol.Global;
import covenant.testing.Servers;
import covenant.v1.Types.Heuristic;
import jakarta.transaction.HeuristicMixedException;
import jakarta.transaction.RollbackException;
import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import jakarta.transaction.SystemException;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

/** The calls that an XAResource gets, and what its answers mean. */
class ResourcesTest extends WithItems {
  private final Shop shop = Driver.PGJDBC.shop(2);
  private final Scripted queue = new Scripted(shop.covenant, "queue");

  @AfterEach
  void close() {
    shop.close();
  }

  private CovenantTransaction begin(XAResource... resources) throws Exception {
    shop.jta.begin();
    for (XAResource one : resources) {
      assertTrue(shop.jta.getTransaction().enlistResource(one));
    }
    return shop.jta.getTransaction();
  }

  private static Outcome outcomeOf(CovenantTransaction transaction) {
    return Shop.CLIENT.get(transaction.id(), null, Duration.ofSeconds(10));
  }

  @Test
  void aResourceAloneCommitsInOnePhaseWithoutTheCoordinator() throws Exception {
    try (Covenant alone = Covenant.builder(Shop.CLOSED).build()) {
      Scripted own = new Scripted(alone, "queue");
      alone.run(null, transaction -> transaction.enlistResource(own.named()));
      assertEquals("start end commit(alone)", own.takeCalls());
    }
  }

  @Test
  void itCommitsAfterTheDecisionBesideDatabasesEventsAndASecondBranch() throws Exception {
    for (Driver driver : List.of(Driver.PGJDBC, Driver.MARIADB)) {
      CovenantTransaction transaction = begin(queue.named());
      shop.insert(driver.database, 1);
      transaction.enlistResource(queue.named());
      transaction.emit("Answered", "{}");
      queue.instead.put(
          "commit", () -> queue.prepared.removeIf(one -> items(driver.database).size() == 1));
      shop.jta.commit();
      assertEquals("start start end end prepare prepare commit commit", queue.takeCalls());
      assertEquals(
          List.of(List.of(), true), List.of(transaction.pending(), queue.prepared.isEmpty()));
      assertInstanceOf(Outcome.Committed.class, outcomeOf(transaction));
    }
  }

  @Test
  void delistingSuspendsEndsOrFailsTheBranch() throws Exception {
    XAResource one = queue.named();
    CovenantTransaction transaction = begin(one, one);
    assertFalse(transaction.delistResource(queue.named(), XAResource.TMSUCCESS));
    assertTrue(transaction.delistResource(one, XAResource.TMSUSPEND));
    assertFalse(transaction.delistResource(one, XAResource.TMSUSPEND));
    transaction.enlistResource(one);
    assertTrue(transaction.delistResource(one, XAResource.TMSUCCESS));
    transaction.enlistResource(one);
    shop.jta.resume(shop.jta.suspend());
    transaction.delistResource(one, XAResource.TMSUSPEND);
    shop.jta.commit();
    assertEquals(
        "start end(suspend) start(resume) end start(join) end(suspend) end commit(alone)",
        queue.takeCalls());
    assertThrows(IllegalStateException.class, () -> transaction.enlistResource(one));

    queue.failOnce("end", XA_RBROLLBACK);
    assertTrue(begin(one).delistResource(one, XAResource.TMFAIL));
    assertEquals(Status.STATUS_MARKED_ROLLBACK, shop.jta.getStatus());
    assertThrows(RollbackException.class, () -> shop.jta.getTransaction().enlistResource(one));
    assertCode("ROLLBACK_ONLY", shop.jta::commit);
    assertEquals("start end(fail) rollback", queue.takeCalls());
  }

  @Test
  void aReadOnlyVoteEndsTheBranch() throws Exception {
    queue.instead.put("prepare", () -> XAResource.XA_RDONLY);
    begin(queue.named());
    shop.insert("orders", 1);
    shop.jta.commit();
    assertEquals(
        List.of("start end prepare", List.of("1")), List.of(queue.takeCalls(), items("orders")));
    begin(queue.named()).emit("Lost", "{}");
    assertCode("NO_BRANCH", shop.jta::commit);
  }

  @Test
  void aFailureBeforeTheDecisionRollsEverythingBack() throws Exception {
    record Case(String method, int code, String reason, String calls) {}
    for (Case one :
        List.of(
            new Case("end", XAER_RMFAIL, "RESOURCE_ERROR", "end rollback end(fail) rollback"),
            new Case("prepare", XAER_RMFAIL, "RESOURCE_ERROR", "end end prepare rollback rollback"),
            new Case("prepare", XA_RBDEADLOCK, "CONFLICT", "end end prepare rollback"))) {
      begin(queue.named(), queue.named());
      shop.insertBoth(1);
      queue.failOnce(one.method, one.code);
      assertNoEffect(one.reason, shop.jta::commit);
      assertEquals("start start " + one.calls, queue.takeCalls());
    }
    queue.failOnce("start", XAER_RMFAIL);
    var refusal = assertThrows(SystemException.class, () -> begin(queue.named()));
    assertTrue(refusal.getMessage().contains("start failed in queue: XA code XAER_RMFAIL"));
    assertNoEffect("RESOURCE_ERROR", shop.jta::commit);
    assertEquals("start end(fail) rollback", queue.takeCalls());

    begin(queue.named()).operation("ledger-a", new byte[] {-1});
    assertThrows(RollbackException.class, shop.jta::commit);
    assertEquals("start end prepare rollback", queue.takeCalls());
    Shop.assertItems();
  }

  @Test
  void theAnswerToAOnePhaseCommitIsTheOutcome() throws Exception {
    record Case(int code, Class<? extends Exception> thrown, String then) {}
    for (Case one :
        List.of(
            new Case(XA_RBROLLBACK, RollbackException.class, ""),
            new Case(XA_HEURRB, RollbackException.class, " forget"),
            new Case(XA_HEURCOM, null, " forget"),
            new Case(XAER_RMFAIL, UnknownOutcomeException.class, " rollback"))) {
      begin(queue.named());
      queue.failOnce("commit", one.code);
      if (one.thrown == null) {
        shop.jta.commit();
      } else {
        assertThrows(one.thrown, shop.jta::commit);
      }
      assertEquals("start end commit(alone)" + one.then, queue.takeCalls());
    }
  }

  @Test
  void aHeuristicDecisionIsStoredAndThenForgotten() throws Exception {
    record Case(int code, boolean commits, Heuristic stored) {}
    List<Case> cases =
        List.of(
            new Case(XA_HEURRB, true, Heuristic.HEURISTIC_ABORT),
            new Case(XA_HEURMIX, true, Heuristic.HEURISTIC_HAZARD),
            new Case(XA_HEURHAZ, true, Heuristic.HEURISTIC_HAZARD),
            new Case(XA_HEURCOM, false, Heuristic.HEURISTIC_COMMIT));
    List<CovenantTransaction> ended = new ArrayList<>();
    for (Case one : cases) {
      ended.add(begin(queue.named()));
      shop.insert("orders", ended.size());
      if (!one.commits) {
        shop.covenant.transaction().operation("ledger-a", new byte[] {-1});
      }
      queue.failOnce(one.commits ? "commit" : "rollback", one.code);
      assertThrows(HeuristicMixedException.class, shop.jta::commit);
    }
    Servers.await("all are forgotten", queue.prepared::isEmpty);
    assertEquals(
        cases.stream().map(Case::stored).toList(),
        ended.stream().map(one -> outcomeOf(one).view().getHeuristic()).toList());
    assertEquals(cases.size(), queue.takeCalls().split("forget", -1).length - 1);

    CovenantTransaction agreeing = begin(queue.named(), queue.named());
    queue.failOnce("commit", XA_HEURCOM);
    shop.jta.commit();
    assertTrue(queue.takeCalls().endsWith("commit forget commit"));
    assertFalse(outcomeOf(agreeing).isHeuristic());
  }

  @Test
  void aCommitThatFailsWithRmerrIsAHazardOnlyIfItsBranchIsGone() throws Exception {
    CovenantTransaction vanished = begin(queue.named());
    shop.insert("orders", 1);
    queue.instead.put(
        "commit",
        () -> {
          queue.prepared.clear();
          throw new XAException(XAException.XAER_RMERR);
        });
    shop.jta.commit();
    CovenantTransaction overtaken = begin(queue.named());
    shop.insert("orders", 3);
    queue.instead.put(
        "commit",
        () -> {
          queue.prepared.clear();
          var cause = new SQLException("it does not exist", "42704");
          throw (XAException) new XAException(XAException.XAER_RMERR).initCause(cause);
        });
    shop.jta.commit();
    CovenantTransaction passing = begin(queue.named());
    shop.insert("orders", 2);
    queue.failOnce("commit", XAException.XAER_RMERR);
    shop.jta.commit();
    Servers.await("a scan has committed the second", queue.prepared::isEmpty);
    Servers.await("the first is stored", () -> queue.calls().contains("forget"));
    assertEquals(Heuristic.HEURISTIC_HAZARD, outcomeOf(vanished).view().getHeuristic());
    assertFalse(outcomeOf(passing).isHeuristic());
    assertFalse(outcomeOf(overtaken).isHeuristic());
  }

  @Test
  void aRollbackInsteadOfTheCommitIsStoredAlthoughNoScanListsIt() throws Exception {
    CovenantTransaction transaction = begin(queue.named());
    shop.insert("orders", 1);
    queue.instead.put(
        "commit",
        () -> {
          queue.prepared.clear();
          throw new XAException(XA_RBROLLBACK);
        });
    assertThrows(HeuristicMixedException.class, shop.jta::commit);
    Servers.await("the coordinator has it", () -> outcomeOf(transaction).isHeuristic());
  }

  @Test
  void aCommitThatFailsAfterTheDecisionIsPendingUntilAScanRepeatsIt() throws Exception {
    CovenantTransaction transaction = begin(queue.named());
    shop.insert("orders", 1);
    queue.failOnce("commit", XAER_RMFAIL);
    shop.jta.commit();
    assertEquals(List.of("queue"), transaction.pending());
    Servers.await("a scan has committed", queue.prepared::isEmpty);
    assertEquals("start end prepare commit commit", queue.takeCalls());
  }

  @Test
  void theAbortOfAChildThatMayHaveUsedAResourceFailsEverything() throws Exception {
    XAResource watched = queue.resource.watched(queue.connect());
    begin(watched).beginNested("leaves it alone").close();
    shop.covenant.transaction().nested("uses it", child -> child.enlistResource(watched));
    shop.jta.commit();
    assertEquals("start end commit(alone)", queue.takeCalls());

    begin(queue.named()).beginNested("may use it").close();
    assertCode("NESTED", shop.jta::commit);
    queue.takeCalls();

    List<String> seenByPool = new ArrayList<>();
    try (Nested child = begin(watched).beginNested("uses it")) {
      child.transaction().enlistResource(watched);
      child
          .transaction()
          .registerSynchronization(
              new Synchronization() {
                @Override
                public void beforeCompletion() {}

                @Override
                public void afterCompletion(int status) {
                  seenByPool.add(queue.calls());
                }
              });
    }
    assertCode("NESTED", shop.jta::commit);
    assertEquals(List.of("start end(fail) rollback"), seenByPool);
  }

  @Test
  void theScansFinishTheBranchesOfCalledServices() throws Exception {
    begin(queue.named());
    CovenantTransaction caller = shop.jta.suspend();
    for (boolean isKept : List.of(true, false, true)) {
      Call call = caller.call();
      try (Joined joined = shop.covenant.join(call.context())) {
        shop.covenant.transaction().enlistResource(queue.named());
        String receipt = joined.prepare();
        if (isKept) {
          call.accept(receipt);
        } else {
          call.drop(receipt);
        }
      }
    }
    queue.takeCalls();
    caller.commit();
    assertEquals(List.of("queue"), caller.pending());
    Servers.await("all have ended", queue.prepared::isEmpty);
    assertEquals(
        List.of("commit", "commit", "commit", "end", "prepare", "rollback"),
        List.of(queue.takeCalls().split(" ")).stream().sorted().toList());
  }

  @Test
  void tooManyCallsToOneResourceFailTheTransactionAndAreRolledBackBeforeTheDeadline()
      throws Exception {
    shop.jta.setTransactionTimeout(60);
    CovenantTransaction root = begin();
    callServiceThatUsesTheQueue(root);
    try (Nested child = root.beginNested("calls")) {
      for (int call = 1; call < Global.MAX_LISTED_BRANCHES; call++) {
        callServiceThatUsesTheQueue(child.transaction());
      }
      assertCode("RECEIPT_REFUSED", () -> callServiceThatUsesTheQueue(child.transaction()));
    }
    assertCode("RECEIPT_REFUSED", shop.jta::commit);
    Servers.await("all are rolled back", queue.prepared::isEmpty);
    assertFalse(queue.calls().contains("commit"));
  }

  private void callServiceThatUsesTheQueue(CovenantTransaction caller) throws Exception {
    Call call = caller.call();
    Callable<String> service =
        () -> {
          try (Joined joined = shop.covenant.join(call.context())) {
            shop.covenant.transaction().enlistResource(queue.named());
            return joined.prepare();
          }
        };
    call.accept(Shop.inThread(service).get());
  }

  @Test
  void aBranchThatTheScansCannotSeeIsRolledBackBeforeTheDecision() throws Exception {
    queue.instead.put("recover", () -> null);
    begin(queue.named());
    shop.insert("orders", 1);
    String why = assertNoEffect("RESOURCE_ERROR", shop.jta::commit).getMessage();
    assertTrue(why.contains("recover() does not list a branch that is prepared"), why);
    assertEquals("start end prepare rollback", queue.takeCalls());
    Shop.assertItems();
  }

  @Test
  void theNameOfADatabaseIsRefusedBeforeAnyWork() throws Exception {
    assertThrows(IllegalArgumentException.class, () -> new Scripted(shop.covenant, "orders"));
    Scripted ledger = new Scripted(shop.covenant, "ledger-a");
    begin(queue.named());
    assertCode("NAME_IN_USE", () -> shop.covenant.transaction().enlistResource(ledger.named()));
    assertEquals("", ledger.calls());
  }

  @Test
  void testModeCommitsEachResourceInTurn() throws Exception {
    try (Covenant tested = Covenant.builder(Shop.CLOSED).build()) {
      TestMode.enable(tested);
      Scripted own = new Scripted(tested, "queue");
      tested.run(null, tx -> tx.enlistResource(own.named()) && tx.enlistResource(own.named()));
      assertEquals("start start end commit(alone) end commit(alone)", own.takeCalls());
    }
  }
}
