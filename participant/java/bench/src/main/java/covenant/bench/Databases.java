package covenant.bench;

import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;

/** Creates the accounts in the two databases, and checks them after every turn. */
final class Databases implements AutoCloseable {
  static final String FROM = "a";
  static final String TO = "b";
  static final int ACCOUNTS = 10_000;

  private final Connection from = DriverManager.getConnection(url(FROM));
  private final Connection to = DriverManager.getConnection(url(TO));
  private long committed;

  Databases() throws SQLException {
    for (String setting : new String[] {"fsync", "synchronous_commit"}) {
      expect(setting, "on", from, "SHOW " + setting);
    }
    for (Connection database : new Connection[] {from, to}) {
      try (Statement statement = database.createStatement()) {
        statement.execute("CREATE TABLE accounts (id int PRIMARY KEY, balance bigint NOT NULL)");
        statement.execute(
            "INSERT INTO accounts SELECT n - 1, 0 FROM generate_series(1, " + ACCOUNTS + ") n");
        statement.execute("VACUUM ANALYZE accounts");
      }
    }
  }

  static String url(String database) {
    String port = Main.variable("BENCH_POSTGRES_PORT");
    return "jdbc:postgresql://127.0.0.1:" + port + "/" + database + "?user=bench";
  }

  String version() throws SQLException {
    return from.getMetaData().getDatabaseProductVersion().split(" ")[0];
  }

  /** Checks that exactly these transfers have been made in so many databases, and none is open. */
  void check(long transfers, int databases) throws SQLException {
    committed += transfers;
    String prepared = "SELECT count(*) FROM pg_prepared_xacts";
    expect("the number of prepared transactions", "0", from, prepared);
    String sum = "SELECT sum(balance) FROM accounts";
    expect("the sum in " + FROM, "" + -committed, from, sum);
    expect("the sum in " + TO, "" + (databases == 1 ? 0 : committed), to, sum);
  }

  private static void expect(String what, String expected, Connection database, String query)
      throws SQLException {
    try (Statement statement = database.createStatement();
        ResultSet row = statement.executeQuery(query)) {
      row.next();
      if (!row.getString(1).equals(expected)) {
        throw new IllegalStateException(what + " is " + row.getString(1) + ", not " + expected);
      }
    }
  }

  @Override
  public void close() throws SQLException {
    from.close();
    to.close();
  }
}
