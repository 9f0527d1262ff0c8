package covenant.jta;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.zaxxer.hikari.HikariDataSource;
import covenant.client.CovenantClient;
import covenant.testing.Servers;
import covenant.testing.Tap;
import java.io.IOException;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import javax.sql.DataSource;
import org.junit.jupiter.api.function.Executable;

/** An application with a table {@code jta_item} in both databases. */
final class Shop implements AutoCloseable {
  static final CovenantClient CLIENT =
      CovenantClient.builder().endpoint(Servers.endpoint()).build();

  /** It reaches no coordinator. */
  static final CovenantClient CLOSED =
      CovenantClient.builder().endpoint(Servers.endpoint()).build();

  static {
    CLOSED.close();
  }

  static final String ORDERS = Servers.jdbcUrl("ORDERS_URL");
  static final String STOCK = Servers.jdbcUrl("STOCK_URL");

  /** Each driver, with the database that a test uses it for. */
  enum Driver {
    PGJDBC("orders", STOCK),
    MARIADB("stock", STOCK),
    CONNECTOR_J("stock", STOCK.replace("jdbc:mariadb:", "jdbc:mysql:"));

    final String database;
    final String stockUrl;

    Driver(String database, String stockUrl) {
      this.database = database;
      this.stockUrl = stockUrl;
    }

    String other() {
      return database.equals("orders") ? "stock" : "orders";
    }

    /** One connection each, so that one that is lost or spoiled shows in the next transaction. */
    Shop shop() {
      return shop(1);
    }

    Shop shop(int connections) {
      return new Shop(CLIENT, ORDERS, stockUrl, database, connections);
    }

    Tap tap() throws IOException {
      return new Tap(Servers.variable(this == PGJDBC ? "ORDERS_URL" : "STOCK_URL"));
    }

    /** It uses no TLS, so that the tap can read the statements. */
    Shop shopBehind(Tap tap) {
      String orders = tap.redirect(ORDERS) + "&sslmode=disable";
      return new Shop(CLIENT, orders, tap.redirect(stockUrl) + "&sslMode=DISABLED", null, 1);
    }
  }

  final Covenant covenant;
  final CovenantTransactionManager jta;
  final List<HikariDataSource> pools = new ArrayList<>();
  private final DataSource orders;
  private final DataSource stock;

  Shop(CovenantClient client, String ordersUrl, String stockUrl, String keysIn, int connections) {
    covenant = Covenant.builder(client).keysIn(keysIn).build();
    jta = covenant.transactionManager();
    orders = covenant.dataSource("orders", pool(ordersUrl, connections));
    stock = covenant.dataSource("stock", pool(stockUrl, connections));
  }

  HikariDataSource pool(String url, int connections) {
    HikariDataSource pool = new HikariDataSource();
    pool.setJdbcUrl(url);
    pool.setMaximumPoolSize(connections);
    pool.setMinimumIdle(1);
    pool.setConnectionTimeout(10_000);
    pools.add(pool);
    return pool;
  }

  Connection connection(String database) throws SQLException {
    return (database.equals("orders") ? orders : stock).getConnection();
  }

  /** Returns the first value, if there is one. */
  String sql(String database, String text) throws SQLException {
    try (Connection connection = connection(database);
        Statement statement = connection.createStatement()) {
      ResultSet rows = statement.execute(text) ? statement.getResultSet() : null;
      return rows != null && rows.next() ? rows.getString(1) : null;
    }
  }

  int insert(String database, int item) throws SQLException {
    try (Connection connection = connection(database);
        var statement = connection.prepareStatement("INSERT INTO jta_item (id) VALUES (?)")) {
      statement.setInt(1, item);
      statement.executeUpdate();
    }
    return item;
  }

  /** Sends a write that fails, and not for a reason that frameworks catch on purpose. */
  String spoil(String database) throws SQLException {
    return sql(database, "INSERT INTO jta_item (id) VALUES (NULL)");
  }

  /** The URL of a new, empty database in memory. */
  static String h2() {
    return "jdbc:h2:mem:" + UUID.randomUUID();
  }

  int insertBoth(int item) throws SQLException {
    insert("orders", item);
    return insert("stock", item);
  }

  /** Runs work in a JTA transaction whose commit must roll back with this code. */
  AbortedException assertAborts(String code, Executable work) throws Throwable {
    jta.begin();
    work.execute();
    return assertCode(code, jta::commit);
  }

  /** The call must throw an AbortedException with this code, or something with one as its cause. */
  static AbortedException assertCode(String code, Executable call) {
    Throwable error = assertThrows(Exception.class, call);
    Throwable ours = error instanceof AbortedException ? error : error.getCause();
    assertEquals(
        code,
        assertInstanceOf(AbortedException.class, ours, error::toString).code(),
        error::toString);
    return (AbortedException) ours;
  }

  /** The call fails with this reason, and tells its caller that nothing took effect. */
  static Exception assertNoEffect(String reason, Executable call) {
    Exception error = assertThrows(Exception.class, call);
    assertEquals(reason, Errors.reason(error), error::toString);
    assertEquals(Effect.NOTHING, Errors.effect(error), error::toString);
    return error;
  }

  /** Both databases have exactly these items. */
  static void assertItems(Integer... items) {
    List<String> wanted = List.of(items).stream().map(String::valueOf).toList();
    assertEquals(List.of(wanted, wanted), List.of(items("orders"), items("stock")));
  }

  static List<String> items(String database) {
    return Servers.sql(database, "SELECT id FROM jta_item ORDER BY id");
  }

  static String newKey() {
    return "o'rder-\\é-" + UUID.randomUUID();
  }

  static <T> Future<T> inThread(Callable<T> work) {
    FutureTask<T> task = new FutureTask<>(work);
    new Thread(task).start();
    return task;
  }

  @Override
  public void close() {
    if (jta.getTransaction() != null) {
      jta.rollback();
    }
    covenant.close();
    pools.forEach(HikariDataSource::close);
  }
}
