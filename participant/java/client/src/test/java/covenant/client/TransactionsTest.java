package covenant.client;

import static covenant.client.Servers.TIMEOUT;
import static covenant.client.Servers.newId;
import static covenant.client.Servers.transfer;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.protobuf.ByteString;
import covenant.client.Servers.Server;
import covenant.v1.DatabaseOuterClass.ReleaseBranchesRequest;
import covenant.v1.Transaction.Branch;
import covenant.v1.Transaction.ExecuteRequest;
import covenant.v1.Types.Presumption;
import io.grpc.Context;
import io.grpc.Status;
import java.time.Duration;
import java.time.Instant;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;

/** Transactions on a real coordinator and ledger. */
class TransactionsTest {
  private static Servers servers;
  private static Server coordinator;
  private static Server ledger;
  private static CovenantClient client;

  @BeforeAll
  static void start() throws Exception {
    servers = new Servers();
    coordinator = servers.coordinator("c1", "");
    ledger = servers.ledger(coordinator.url(), "");
    client = Servers.client(coordinator.url()).build();
  }

  @AfterAll
  static void stop() throws Exception {
    servers.close();
    client.close();
  }

  private static Transaction paying(String id, long amount) {
    return Transaction.withId(id).branch("ledger-a", transfer(amount)).waitUntilCompleted();
  }

  @Test
  void theAnswerSaysWhichPresumptionWasUsed() {
    var commit = Presumption.PRESUMPTION_COMMIT;
    Outcome waited = client.execute(paying(newId(), 1).build(), commit, TIMEOUT);
    assertEquals(Presumption.PRESUMPTION_ABORT, waited.view().getPresumption());
    // An overdraft, so that no money moves after the answer.
    var request = Transaction.withId(newId()).branch("ledger-a", transfer(1L << 50)).build();
    assertEquals(commit, client.execute(request, commit, TIMEOUT).view().getPresumption());
  }

  @Test
  void aRepeatReturnsTheOutcomeAndRepeatsNoEffect() {
    long before = servers.bobsBalance(ledger);
    ExecuteRequest request = paying(newId(), 7).build();
    var first = assertInstanceOf(Outcome.Committed.class, client.execute(request));
    assertEquals(List.of(), first.pending());
    assertFalse(first.isHeuristic());
    assertEquals(first.view().getXid(), client.execute(request).view().getXid());
    assertInstanceOf(Outcome.Committed.class, client.get(request.getTransactionId()));
    assertInstanceOf(Outcome.Committed.class, client.abort(request.getTransactionId(), null));
    assertEquals(before + 7, servers.bobsBalance(ledger));

    ExecuteRequest other = paying(request.getTransactionId(), 8).build();
    var refusal = assertThrows(RefusedException.class, () -> client.execute(other));
    assertEquals(Status.Code.ALREADY_EXISTS, refusal.code());
  }

  @Test
  void aNoVoteAbortsWithItsReason() {
    Outcome outcome = client.execute(paying(newId(), 2_000_000).build());
    var aborted = assertInstanceOf(Outcome.Aborted.class, outcome);
    assertEquals("INSUFFICIENT_FUNDS", aborted.reason().getCode());
  }

  @Test
  void anUnknownParticipantIsRefused() {
    ExecuteRequest request = Transaction.withId(newId()).branch("nobody", transfer(1)).build();
    var refusal = assertThrows(RefusedException.class, () -> client.execute(request));
    assertEquals("PARTICIPANT_UNKNOWN", refusal.reason());
  }

  @Test
  void anAbortFencesAnIdThatNeverRan() {
    String id = newId();
    Instant created = Instant.now();
    assertInstanceOf(Outcome.NotFound.class, client.get(id, created));
    assertInstanceOf(Outcome.Aborted.class, client.abort(id, created));
    assertInstanceOf(Outcome.Aborted.class, client.execute(paying(id, 1).created(created).build()));
  }

  @Test
  void threadsThatShareTheStreamGetTheirOwnAnswers() throws Exception {
    long before = servers.bobsBalance(ledger);
    Callable<Void> caller =
        () -> {
          for (int round = 0; round < 10; round++) {
            String id = newId();
            Outcome outcome = client.execute(paying(id, 1).voteTimeout(TIMEOUT).build());
            assertInstanceOf(Outcome.Committed.class, outcome);
            assertEquals(id, outcome.view().getTransactionId());
          }
          return null;
        };
    var threads = Executors.newCachedThreadPool();
    for (var done : threads.invokeAll(Collections.nCopies(64, caller))) {
      done.get();
    }
    threads.shutdown();
    assertEquals(before + 640, servers.bobsBalance(ledger));
  }

  @Test
  void lostAnswersAreAskedForAgainAndTheEffectHappensOnce() throws Exception {
    long before = servers.bobsBalance(ledger);
    String id = newId();
    try (var proxy = new Proxy(coordinator, id, 2);
        var behind = Servers.client(proxy.url()).build()) {
      assertInstanceOf(Outcome.Committed.class, behind.execute(paying(id, 5).build()));
      assertEquals(2, proxy.lost.get());
    }
    assertEquals(before + 5, servers.bobsBalance(ledger));
  }

  @Test
  void aCommitWhoseAnswersAreAllLostIsUnknown() throws Exception {
    String id = newId();
    ExecuteRequest request = paying(id, 5).build();
    try (var proxy = new Proxy(coordinator, id, Integer.MAX_VALUE);
        var behind = Servers.client(proxy.url()).build()) {
      behind.get("makes-the-connection");
      assertInstanceOf(Outcome.Unknown.class, behind.execute(request, Duration.ofSeconds(4)));
    }
    Servers.until("it commits", () -> client.get(id) instanceof Outcome.Committed);
    assertInstanceOf(Outcome.Committed.class, client.execute(request));
  }

  @Test
  void aDeadAddressInTheListIsPassedOver() throws Exception {
    String list = "http://127.0.0.1:" + Servers.freePort() + ", " + coordinator.address();
    try (var listed = Servers.client(list).build()) {
      assertInstanceOf(Outcome.Committed.class, listed.execute(paying(newId(), 1).build()));
    }
  }

  @Test
  void theCancelledContextOfAServedCallDoesNotReachTheClient() throws Exception {
    try (var context = Context.current().withCancellation();
        var fresh = Servers.client(coordinator.url()).build()) {
      context.cancel(null);
      ExecuteRequest request = paying(newId(), 1).build();
      assertInstanceOf(Outcome.Committed.class, context.call(() -> fresh.execute(request)));
      assertInstanceOf(Outcome.NotFound.class, context.call(() -> fresh.get(newId())));
    }
  }

  @Test
  void aDatabaseIsDescribedAndItsBranchesAreReleased() {
    Servers.variable("COVENANT_ENDPOINT");
    try (var shared = CovenantClient.fromEnvironment()) {
      var orders = shared.getDatabase("orders", TIMEOUT);
      assertTrue(orders.hasIdentity());
      long now = orders.getNow().getSeconds() * 1000;
      String list =
          "covenant-sql/1 %016x%016x %d %d 0123456789ab"
              .formatted(orders.getLog().getHigh(), orders.getLog().getLow(), now, now + 1000);
      shared.releaseBranches(
          ReleaseBranchesRequest.newBuilder()
              .setTransactionId(newId().replace("-", ""))
              .addBranches(
                  Branch.newBuilder()
                      .setParticipant("orders")
                      .setOperation(ByteString.copyFromUtf8(list)))
              .build(),
          TIMEOUT);
      var refusal = assertThrows(RefusedException.class, () -> shared.getDatabase("no", TIMEOUT));
      assertEquals("DATABASE_UNKNOWN", refusal.reason());
    }
  }
}
