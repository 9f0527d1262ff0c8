package desk;

import static desk.DeskTests.numbered;
import static java.nio.charset.StandardCharsets.US_ASCII;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import covenant.testing.Servers;
import java.io.IOException;
import java.lang.ProcessBuilder.Redirect;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.LongSummaryStatistics;
import javax.transaction.xa.Xid;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/**
 * Two replicas answer messages while every process is killed, each time with one transaction held
 * at a step and the others running. With KILLS=all, each is killed at every step, over 2,000
 * messages. The logs are in target/.
 */
class KillsTest {
  private static final List<String> STEPS =
      List.of(
          "in the listener", "before prepare", "after prepare", "before commit", "after commit");
  private static final List<String> VICTIMS =
      List.of("database", "coordinator", "replica", "broker");
  private static final List<String> CRASH_POINTS =
      List.of(
          "c.execute.received",
          "c.votes.all",
          "c.commit.appended",
          "c.commit.forced",
          "c.acks.all");
  private static final int MESSAGES_PER_KILL = 100;
  private static final boolean IS_ALL = "all".equals(System.getenv("KILLS"));

  /** The pause between two scans, and a margin. Only the long tier bounds a time. */
  private static final long MAX_OVERDUE_MS = 2_000 + 5_000;

  private final int coordinatorPort = Servers.freePort();
  private final Process[] replicas = new Process[2];
  private Path directory;
  private Artemis broker;
  private Process coordinator;
  private int sent;

  @AfterEach
  void stop() {
    broker.close();
    for (Process process : new Process[] {replicas[0], replicas[1], coordinator}) {
      if (process != null) {
        kill(process);
      }
    }
  }

  @Test
  @Timeout(1_800)
  void eachMessageGetsOneRowAndOneAnswer() throws Exception {
    directory = Files.createTempDirectory(Path.of("target"), "kills");
    DeskTests.createTable();
    broker = new Artemis();
    startCoordinator("--init");
    startReplica(0);
    startReplica(1);
    awaitOpen(1);
    for (int victim = 0; victim < VICTIMS.size(); victim++) {
      for (String step : IS_ALL ? STEPS : List.of(STEPS.get(2 + victim / 2))) {
        stopAt(step, MESSAGES_PER_KILL);
        killAndRestart(VICTIMS.get(victim));
        System.out.printf("killed the %s %s%n", VICTIMS.get(victim), step);
      }
    }
    for (String point : IS_ALL ? CRASH_POINTS : List.of("c.commit.forced")) {
      crashCoordinatorAt(point);
    }
    aReplicaNeverComesBack();

    List<String> all = numbered(0, sent);
    Servers.await("all are answered", () -> broker.browse("answers").size() >= sent);
    Servers.await("nothing is prepared in the broker", () -> broker.prepared().isEmpty());
    Servers.awaitNothingPrepared();
    assertEquals(List.of(), broker.browse("questions"));
    assertEquals(all, broker.browse("answers"));
    assertEquals(all, DeskTests.rows());
    System.out.printf("%d messages each have one row and one answer%n", sent);
  }

  private void crashCoordinatorAt(String point) throws IOException {
    kill(coordinator);
    startCoordinator("--crash-at=" + point);
    Servers.await(
        "the coordinator has crashed at " + point,
        () -> {
          sendUnlessWaiting();
          return !coordinator.isAlive();
        });
    startCoordinator();
    System.out.println("crashed the coordinator at " + point);
  }

  private void sendUnlessWaiting() {
    if (broker.browse("questions").isEmpty()) {
      send(MESSAGES_PER_KILL / 5);
    }
  }

  private void aReplicaNeverComesBack() throws IOException {
    stopAt("after prepare", MESSAGES_PER_KILL / 5);
    kill(replicas[0]);
    // The other replica may have branches too, whose deadlines are later.
    List<Xid> left = new ArrayList<>(broker.prepared());
    LongSummaryStatistics overdue = new LongSummaryStatistics();
    assertFalse(left.isEmpty());
    Servers.await(
        "its branches have ended",
        () -> {
          List<Xid> listed = broker.prepared();
          left.forEach(xid -> overdue.accept(System.currentTimeMillis() - deadlineOf(xid)));
          left.retainAll(listed);
          return left.isEmpty();
        });
    long overdueMs = overdue.getMax();
    System.out.printf("its last branch ended %d ms after the deadline%n", overdueMs);
    if (IS_ALL) {
      assertTrue(overdueMs < MAX_OVERDUE_MS, overdueMs + " ms after the deadline");
    }
  }

  private static long deadlineOf(Xid xid) {
    return Long.parseLong(new String(xid.getGlobalTransactionId(), US_ASCII).split("\\.")[2]);
  }

  /** Sends messages, and waits until a transaction of the first replica has stopped. */
  private void stopAt(String step, int messages) throws IOException {
    awaitOpen(0);
    int stops = count(0, "stopped ");
    tell(step);
    // The other replica may take all of them while this one is still connecting.
    Servers.await(
        "a transaction has stopped " + step,
        () -> {
          sendUnlessWaiting();
          return count(0, "stopped ") > stops;
        });
    send(messages - sent % messages);
  }

  private void send(int count) {
    broker.send("questions", numbered(sent, count));
    sent += count;
  }

  private void killAndRestart(String victim) throws IOException {
    switch (victim) {
      case "replica" -> {
        kill(replicas[0]);
        startReplica(0);
      }
      case "broker" -> {
        broker.close();
        tell("go");
        broker.start();
      }
      case "coordinator" -> {
        kill(coordinator);
        tell("go");
        startCoordinator();
      }
      default -> {
        // PostgreSQL then ends all its processes without a checkpoint, and recovers from its log.
        String pid = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
        List<String> before = Servers.sql("orders", pid);
        assertTrue(ProcessHandle.of(Long.parseLong(before.get(0))).orElseThrow().destroyForcibly());
        tell("go");
        Servers.await("PostgreSQL has recovered", () -> hasOtherValue(pid, before));
      }
    }
  }

  private static boolean hasOtherValue(String query, List<String> before) {
    try {
      List<String> now = Servers.sql("orders", query);
      return !now.isEmpty() && !now.equals(before);
    } catch (IllegalStateException stillDown) {
      return false;
    }
  }

  private static void kill(Process process) {
    process.destroyForcibly().onExit().join();
  }

  private void startCoordinator(String... flags) throws IOException {
    List<String> command = new ArrayList<>(List.of(Servers.variable("TEST_COMMAND"), "serve"));
    command.addAll(List.of(flags));
    command.add("--data-dir=" + directory.resolve("data"));
    command.add("--listen=127.0.0.1:" + coordinatorPort);
    command.add("--metrics-listen=127.0.0.1:0");
    command.add("--database=orders=" + Servers.variable("ORDERS_URL"));
    Redirect log = Redirect.appendTo(directory.resolve("coordinator.log").toFile());
    coordinator = new ProcessBuilder(command).redirectError(log).start();
    assertNotNull(coordinator.inputReader().readLine(), "the coordinator has ended");
  }

  private void startReplica(int at) throws IOException {
    replicas[at] =
        Servers.java(
                Replica.class.getName(),
                "--spring.config.name=desk",
                "--spring.data.jpa.repositories.enabled=false",
                "--spring.autoconfigure.exclude=org.springframework.boot.hibernate.autoconfigure.HibernateJpaAutoConfiguration",
                "--spring.artemis.broker-url=" + broker.url(),
                "--orders-jdbc-url=" + Servers.jdbcUrl("ORDERS_URL"),
                "--covenant.endpoint=http://127.0.0.1:" + coordinatorPort,
                "--covenant.timeout=8s")
            .redirectOutput(log(at).toFile())
            .start();
  }

  private Path log(int replica) {
    return directory.resolve("replica-" + replica + ".log");
  }

  private int count(int replica, String start) {
    try (var lines = Files.lines(log(replica), UTF_8)) {
      return (int) lines.filter(line -> line.startsWith(start)).count();
    } catch (IOException e) {
      throw new IllegalStateException(e);
    }
  }

  private void awaitOpen(int replica) {
    Servers.awaitStart(replicas[replica], log(replica), "the desk is open");
  }

  private void tell(String line) throws IOException {
    replicas[0].getOutputStream().write((line + "\n").getBytes(UTF_8));
    replicas[0].getOutputStream().flush();
  }
}
