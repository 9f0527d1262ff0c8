package covenant.jta;

import static covenant.jta.Shop.assertCode;
import static covenant.jta.Shop.assertNoEffect;
import static covenant.jta.Shop.items;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import covenant.client.CovenantClient;
import covenant.jta.internal.support.Lease;
import covenant.testing.Servers;
import covenant.testing.Tap;
import java.io.IOException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import javax.sql.DataSource;
import javax.sql.XAConnection;
import javax.sql.XADataSource;
import javax.transaction.xa.XAResource;
import org.h2.jdbc.JdbcConnection;
import org.h2.jdbcx.JdbcDataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.mariadb.jdbc.MariaDbDataSource;
import org.postgresql.xa.PGXADataSource;

/**
 * Databases without an agent: H2 as a server in its own process, and other drivers' XADataSources.
 */
class XaDatabasesTest extends WithItems {
  private static final String ENDPOINT = Servers.endpoint();

  @TempDir static Path directory;
  private static final int PORT = Servers.freePort();
  private static Process h2;

  @BeforeAll
  static void startH2() throws IOException {
    h2 =
        Servers.java(
                "-Dh2.bindAddress=127.0.0.1",
                "org.h2.tools.Server",
                "-tcp",
                "-tcpPort",
                "" + PORT,
                "-ifNotExists",
                "-baseDir",
                directory.toString())
            .start();
    String ready = h2.inputReader().readLine();
    assertTrue(ready.contains("server running"), ready);
  }

  @AfterAll
  static void killH2() throws InterruptedException {
    h2.destroyForcibly().waitFor();
  }

  private static XADataSource source(String name) throws SQLException {
    if (name.equals("mariadb")) {
      return new MariaDbDataSource(Servers.jdbcUrl("OTHER_STOCK_URL"));
    }
    if (name.equals("postgres")) {
      PGXADataSource source = new PGXADataSource();
      source.setUrl(Servers.jdbcUrl("OTHER_ORDERS_URL"));
      return source;
    }
    JdbcDataSource source = new JdbcDataSource();
    source.setURL("jdbc:h2:tcp://127.0.0.1:" + PORT + "/legacy;WRITE_DELAY=0");
    return source;
  }

  /** Runs a statement outside any transaction, and returns the first column. */
  private static List<String> direct(String name, String sql) {
    try (Connection connection = new XaConnections(source(name)).getConnection()) {
      var statement = connection.createStatement();
      List<String> values = new ArrayList<>();
      ResultSet rows = statement.execute(sql) ? statement.getResultSet() : null;
      while (rows != null && rows.next()) {
        values.add(rows.getString(1));
      }
      return values;
    } catch (SQLException e) {
      throw new IllegalStateException(sql, e);
    }
  }

  private static List<String> rows(String name) {
    return direct(name, "SELECT id FROM xa_item ORDER BY id");
  }

  private static int prepared(String name) {
    String sql = name.equals("h2") ? "SELECT * FROM INFORMATION_SCHEMA.IN_DOUBT" : "XA RECOVER";
    return direct(name, sql).size();
  }

  private static void emptyTable(String name) {
    direct(name, "DROP TABLE IF EXISTS xa_item");
    direct(name, "CREATE TABLE xa_item (id int PRIMARY KEY)");
  }

  /** One replica of an application with orders and such a database. */
  private static final class Replica implements AutoCloseable {
    final Shop shop;
    final DataSource legacy;

    Replica(CovenantClient client, String name, int connections) throws SQLException {
      shop = new Shop(client, Shop.ORDERS, Shop.STOCK, "orders", 1);
      XaConnections xa = new XaConnections(source(name));
      HikariDataSource pool = shop.pool(null, connections);
      pool.setDataSource(xa);
      legacy = shop.covenant.dataSource(name, pool, xa);
    }

    int insert(int item) throws SQLException {
      try (Connection connection = legacy.getConnection()) {
        connection.createStatement().executeUpdate("INSERT INTO xa_item VALUES (" + item + ")");
      }
      return item;
    }

    int insertBoth(int item) throws SQLException {
      return shop.insert("orders", insert(item));
    }

    @Override
    public void close() {
      shop.close();
    }
  }

  private static CovenantClient impatient(Tap tap) {
    return CovenantClient.builder()
        .endpoint(tap.redirect(ENDPOINT))
        .timeout(Duration.ofSeconds(3))
        .build();
  }

  @ParameterizedTest
  @ValueSource(strings = {"h2", "mariadb"})
  void itCommitsAndRollsBackOnOneConnection(String name) throws Throwable {
    emptyTable(name);
    try (Replica replica = new Replica(Shop.CLIENT, name, 1)) {
      Covenant covenant = replica.shop.covenant;
      String id = covenant.run(Shop.newKey(), tx -> replica.insertBoth(1)).transactionId();
      covenant.run(null, transaction -> replica.insert(2));
      replica.shop.assertAborts(
          "ENDED_BY_APPLICATION",
          () -> {
            replica.insertBoth(3);
            assertThrows(SQLException.class, replica.legacy.getConnection()::commit);
          });
      assertThrows(
          AbortedException.class,
          () ->
              covenant.run(
                  null,
                  transaction -> {
                    transaction.operation("ledger-a", new byte[] {-1});
                    return replica.insertBoth(4);
                  }));
      replica.insert(5);
      try (Connection early = replica.legacy.getConnection()) {
        replica.shop.jta.begin();
        early.createStatement().execute("INSERT INTO xa_item VALUES (6)");
        replica.shop.jta.rollback();
        early.createStatement().execute("INSERT INTO xa_item VALUES (7)");
      }
      assertEquals(List.of("1", "2", "5", "7"), rows(name));
      assertEquals(List.of(List.of("1"), 0), List.of(items("orders"), prepared(name)));
      String shown = Servers.command("tx", "show", id);
      assertTrue(shown.matches("(?s).*" + name + " [^\n]*COMMITTED[^\n]*not proven.*"), shown);
    }
  }

  @Test
  void aChildCanAbortOnlyIfItHasNotUsedTheDatabase() throws Throwable {
    emptyTable("h2");
    try (Replica replica = new Replica(Shop.CLIENT, "h2", 1)) {
      replica.shop.jta.begin();
      replica.insertBoth(1);
      try (Nested child = replica.shop.covenant.transaction().beginNested("other")) {
        replica.shop.insert("orders", child.hashCode());
      }
      replica.shop.covenant.transaction().nested("kept", child -> replica.insert(2));
      replica.shop.jta.commit();

      replica.shop.jta.begin();
      replica.insert(3);
      Nested child = replica.shop.covenant.transaction().beginNested("used");
      replica.insert(4);
      child.close();
      assertCode("NESTED", replica.shop.jta::commit);

      replica.shop.jta.begin();
      Connection unseen = replica.legacy.getConnection().unwrap(JdbcConnection.class);
      child = replica.shop.covenant.transaction().beginNested("unseen");
      unseen.createStatement().execute("INSERT INTO xa_item VALUES (5)");
      child.close();
      assertCode("NESTED", replica.shop.jta::commit);
      assertEquals(List.of(List.of("1", "2"), List.of("1")), List.of(rows("h2"), items("orders")));
    }
  }

  @Test
  void aCaughtErrorFailsTheCommitOnlyWhereItHasEndedTheBranch() throws Throwable {
    for (String name : List.of("postgres", "h2")) {
      emptyTable(name);
      try (Replica replica = new Replica(Shop.CLIENT, name, 1)) {
        replica.shop.jta.begin();
        replica.insertBoth(1);
        assertThrows(SQLException.class, () -> replica.insert(1));
        if (name.equals("h2")) {
          replica.shop.jta.commit();
        } else {
          assertCode("STATEMENT_FAILED", replica.shop.jta::commit);
        }
        List<String> expected = name.equals("h2") ? List.of("1") : List.of();
        assertEquals(List.of(expected, expected), List.of(rows(name), items("orders")));
      }
    }
  }

  @Test
  void theDeadlineRollsABranchBackBeforeItCutsTheConnection() throws Throwable {
    try (Shop shop = Shop.Driver.PGJDBC.shop()) {
      Scripted server = new Scripted(shop.covenant, "unused");
      XAConnection real = source("h2").getXAConnection();
      XAResource recording = server.connect();
      var connection =
          proxy(
              XAConnection.class,
              (self, method, arguments) ->
                  method.getName().equals("getXAResource")
                      ? recording
                      : method.invoke(real, arguments));
      XaConnections xa =
          new XaConnections(proxy(XADataSource.class, (self, method, arguments) -> connection));
      DataSource legacy = shop.covenant.dataSource("recorded", xa, xa);
      shop.covenant.setup.resources.get("recorded").recovery.stop();
      shop.covenant.connectInBackground();
      shop.jta.setTransactionTimeout(2);
      shop.jta.begin();
      legacy.getConnection().createStatement().execute("SELECT 1");
      Servers.await("it is rolled back", () -> server.calls().equals("start end(fail) rollback"));
      assertCode("DEADLINE_EXCEEDED", shop.jta::commit);
    }
  }

  @ParameterizedTest
  @ValueSource(booleans = {true, false})
  void aConnectionThatIsCutBeforeTheCommitIsNoUnknownOutcome(boolean isAlone) throws Throwable {
    emptyTable("h2");
    try (Replica replica = new Replica(Shop.CLIENT, "h2", 1)) {
      replica.shop.jta.begin();
      replica.insert(1);
      Lease lease = replica.shop.covenant.transaction().core.branches().get(0).lease;
      if (!isAlone) {
        replica.shop.insert("orders", 1);
      }
      lease.cut();
      assertNoEffect("DATABASE_UNREACHABLE", replica.shop.jta::commit);
      assertEquals(List.of(List.of(), List.of()), List.of(rows("h2"), items("orders")));
    }
  }

  private static <T> T proxy(Class<T> type, InvocationHandler handler) {
    return type.cast(
        Proxy.newProxyInstance(Shop.class.getClassLoader(), new Class<?>[] {type}, handler));
  }

  @Test
  void aStatementThatWouldCommitByItselfIsRefused() throws Throwable {
    emptyTable("h2");
    try (Replica replica = new Replica(Shop.CLIENT, "h2", 1)) {
      replica.shop.jta.begin();
      replica.insertBoth(1);
      var statement = replica.legacy.getConnection().createStatement();
      assertCode("ENDED_BY_APPLICATION", () -> statement.execute("create table other (n int)"));
      replica.shop.jta.rollback();
      assertEquals(List.of(), rows("h2"));
    }
  }

  /** The pool must not get the connection back, and nobody else could finish MariaDB's branch. */
  @ParameterizedTest
  @ValueSource(strings = {"h2", "mariadb"})
  void aBranchWithAnUnknownOutcomeKeepsItsConnectionUntilAScanCommitsIt(String name)
      throws Exception {
    emptyTable(name);
    try (Tap tap = new Tap(ENDPOINT);
        CovenantClient client = impatient(tap);
        Replica replica = new Replica(client, name, 1)) {
      replica.shop.jta.begin();
      replica.insertBoth(1);
      tap.loseAnswersTo("covenant-xa/");
      assertThrows(UnknownOutcomeException.class, replica.shop.jta::commit);
      assertEquals(1, prepared(name));
      tap.cut();
      replica.insert(2);
      assertEquals(List.of(List.of("1", "2"), 0), List.of(rows(name), prepared(name)));
      Servers.awaitNothingPrepared();
    }
  }

  @Test
  void anotherReplicaFinishesWhatTheFirstHasLeftInAServerThatWasKilled() throws Exception {
    emptyTable("h2");
    try (Tap tap = new Tap(ENDPOINT);
        CovenantClient client = impatient(tap);
        Replica first = new Replica(client, "h2", 3)) {
      first.shop.covenant.setup.resources.get("h2").recovery.stop();
      first.shop.jta.setTransactionTimeout(7);
      for (int item = 1; item <= 3; item++) {
        first.shop.jta.begin();
        first.insertBoth(item);
        if (item == 1) {
          tap.loseAnswersTo("covenant-xa/");
        } else {
          tap.hold("covenant-xa/");
        }
        assertThrows(UnknownOutcomeException.class, first.shop.jta::commit);
        tap.cut();
      }
    }
    killH2();
    startH2();
    assertEquals(3, prepared("h2"));
    try (Replica second = new Replica(Shop.CLIENT, "h2", 1)) {
      Servers.await("nothing is prepared in H2", () -> prepared("h2") == 0);
      Servers.awaitNothingPrepared();
      assertEquals(List.of(List.of("1"), List.of("1")), List.of(rows("h2"), items("orders")));
      second.shop.covenant.run(null, transaction -> second.insertBoth(2));
    }
  }
}
