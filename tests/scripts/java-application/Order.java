import covenant.client.CovenantClient;
import covenant.client.Outcome;
import covenant.client.RefusedException;
import covenant.jta.Covenant;
import java.net.URI;
import java.util.UUID;
import javax.sql.DataSource;
import org.mariadb.jdbc.MariaDbDataSource;
import org.postgresql.ds.PGSimpleDataSource;

/** The application of tests/scripts/java-dependencies. It prints each step that has worked. */
public class Order {
  public static void main(String[] arguments) throws Exception {
    try (CovenantClient client = CovenantClient.fromEnvironment();
        Covenant covenant = Covenant.builder(client).keysIn("orders").build()) {
      var postgres = new PGSimpleDataSource();
      postgres.setUrl(jdbc("postgresql", "ORDERS_URL"));
      DataSource orders = covenant.dataSource("orders", postgres);
      covenant.run(null, transaction -> write(orders, "CREATE TABLE IF NOT EXISTS built (n int)"));
      System.out.println("one database");

      DataSource stock = covenant.dataSource("stock", new MariaDbDataSource(jdbc("mariadb", "STOCK_URL")));
      write(stock, "CREATE TABLE IF NOT EXISTS built (n int)");
      System.out.println("started");

      var done = covenant.run(UUID.randomUUID().toString(), transaction -> {
        transaction.emit("Built", "{}");
        return write(orders, "INSERT INTO built VALUES (1)") + write(stock, "INSERT INTO built VALUES (1)");
      });
      if (done.value() != 2 || !(client.get(done.transactionId()) instanceof Outcome.Committed)) {
        throw new AssertionError(done);
      }
      try {
        throw new AssertionError(client.sagas().get("none"));
      } catch (RefusedException e) {
        System.out.println("committed, and read the refusal " + e.reason());
      }
    }
  }

  private static int write(DataSource source, String sql) throws Exception {
    try (var connection = source.getConnection()) {
      return connection.createStatement().executeUpdate(sql);
    }
  }

  private static String jdbc(String driver, String variable) {
    URI url = URI.create(System.getenv(variable));
    String login = url.getUserInfo().replace(":", "&password=");
    return "jdbc:%s://%s:%d%s?user=%s".formatted(driver, url.getHost(), url.getPort(), url.getPath(), login);
  }
}
