package shop;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static shop.ShopTests.shop;

import covenant.testing.Servers;
import covenant.testing.Tap;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/**
 * The application is killed, and never started again. One kill hits two transactions, each held at
 * its moment by a proxy, so that the application has to start only once. The logs are in target/.
 */
class KilledTest {
  private static final int EXIT_BY_SIGKILL = 128 + 9;

  private final List<Process> processes = new ArrayList<>();

  @AfterEach
  void stop() throws InterruptedException {
    for (Process process : processes) {
      process.destroyForcibly().waitFor();
    }
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  @Timeout(400)
  void betweenTheTwoCommitsBothCommitAndBeforeTheDecisionNeither(boolean hasOwnPool)
      throws Exception {
    ShopTests.createTables();
    Servers.sql("stock", "INSERT INTO article VALUES ('ink', 10), ('pen', 10)");
    try (Tap agentToOrders = new Tap(Servers.variable("ORDERS_URL"))) {
      String coordinator =
          startCoordinator(
              agentToOrders.redirect(Servers.variable("ORDERS_URL")) + "?sslmode=disable");
      Process till;
      try (Tap tillToCoordinator = new Tap(coordinator)) {
        till = startTill(tillToCoordinator.redirect(coordinator), hasOwnPool);

        agentToOrders.hold("COMMIT PREPARED");
        buy(till, "pen");
        Servers.await(
            "only the stock has committed",
            () -> shop().equals("[] [10, 9]") && agentToOrders.caught() > 0);
        // MariaDB may show a branch's rows before its XA COMMIT has ended.
        Servers.await("only the order is prepared", () -> Servers.prepared().equals(List.of(1, 0)));

        tillToCoordinator.hold("covenant-sql/");
        buy(till, "ink");
        Servers.await("the ink is prepared", () -> Servers.prepared().equals(List.of(2, 1)));
        assertEquals(EXIT_BY_SIGKILL, till.destroyForcibly().waitFor());
      }
      assertEquals("[] [10, 9]", shop());

      agentToOrders.release();
      Servers.awaitNothingPrepared();
      assertEquals("[pen] [10, 9]", shop());
    }
  }

  /** A second coordinator on the same databases, whose agent reaches "orders" by this URL. */
  private String startCoordinator(String orders) throws IOException {
    Path directory = Files.createTempDirectory(Path.of("target"), "coordinator");
    Process coordinator =
        new ProcessBuilder(
                Servers.variable("TEST_COMMAND"),
                "serve",
                "--init",
                "--data-dir=" + directory.resolve("data"),
                "--listen=127.0.0.1:0",
                "--metrics-listen=127.0.0.1:0",
                "--database=orders=" + orders,
                "--database=stock=" + Servers.variable("STOCK_URL"))
            .redirectError(Path.of("target/coordinator.log").toFile())
            .start();
    processes.add(coordinator);
    String ready = coordinator.inputReader().readLine();
    assertNotNull(ready, "the coordinator has ended");
    Matcher address = Pattern.compile("\"listen\":\"([^\"]+)\"").matcher(ready);
    assertTrue(
        address.find() && ready.contains("\"orders\":\"joined\",\"stock\":\"joined\""), ready);
    return "http://" + address.group(1);
  }

  /** With a pool of its own, the till commits through its JpaTransactionManager. */
  private Process startTill(String coordinator, boolean hasOwnPool) throws IOException {
    Path log = Path.of("target/till.log");
    Process till =
        Servers.java(
                Till.class.getName(),
                "--covenant.endpoint=" + coordinator,
                "--covenant.timeout=15s",
                "--spring.config.name=" + (hasOwnPool ? "own-pool" : "application"),
                "--orders-jdbc-url=" + Servers.jdbcUrl("ORDERS_URL"),
                "--stock-jdbc-url=" + Servers.jdbcUrl("STOCK_URL"))
            .redirectOutput(log.toFile())
            .start();
    processes.add(till);
    Servers.awaitStart(till, log, "the till is open");
    return till;
  }

  private static void buy(Process till, String item) throws IOException {
    till.getOutputStream().write((item + "\n").getBytes(UTF_8));
    till.getOutputStream().flush();
  }
}
