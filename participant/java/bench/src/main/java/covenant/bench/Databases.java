package covenant.bench;

import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;

/** Creates the accounts in the databases, and checks them after every turn. */
final class Databases implements AutoCloseable {
  static final List<String> NAMES = List.of("a", "b", "c");
  static final int ACCOUNTS = 10_000;

  private final List<Connection> connections = new ArrayList<>();
  private long committed;

  Databases(int count) throws SQLException {
    for (String name : NAMES.subList(0, count)) {
      Connection database = DriverManager.getConnection(url(name));
      connections.add(database);
      for (String setting : new String[] {"fsync", "synchronous_commit"}) {
        expect(setting, "on", database, "SHOW " + setting);
      }
      try (Statement statement = database.createStatement()) {
        statement.execute("CREATE TABLE accounts (id int PRIMARY KEY, balance bigint NOT NULL)");
        statement.execute(
            "INSERT INTO accounts SELECT n - 1, 0 FROM generate_series(1, " + ACCOUNTS + ") n");
        statement.execute("VACUUM ANALYZE accounts");
      }
    }
  }

  static String url(String database) {
    String port = Main.variable("BENCH_PORT_" + database.toUpperCase(Locale.ROOT));
    return "jdbc:postgresql://127.0.0.1:" + port + "/" + database + "?user=bench";
  }

  /** What a transfer adds to its account in the database at this place. */
  static long amount(int place) {
    return place == 0 ? -1 : 1;
  }

  String version() throws SQLException {
    return connections.get(0).getMetaData().getDatabaseProductVersion().split(" ")[0];
  }

  /** Checks that exactly so many more transfers have been made, and that none is open. */
  void check(long transfers) throws SQLException {
    committed += transfers;
    for (int place = connections.size() - 1; place >= 0; place--) {
      String query =
          "SELECT sum(balance) || ' and ' || (SELECT count(*) FROM pg_prepared_xacts) FROM accounts";
      String what = "the sum and the number of prepared transactions in " + NAMES.get(place);
      expect(what, amount(place) * committed + " and 0", connections.get(place), query);
    }
  }

  private static void expect(String what, String expected, Connection database, String query)
      throws SQLException {
    try (Statement statement = database.createStatement();
        ResultSet row = statement.executeQuery(query)) {
      row.next();
      if (!row.getString(1).equals(expected)) {
        throw new IllegalStateException(what + ": " + row.getString(1) + ", not " + expected);
      }
    }
  }

  @Override
  public void close() throws SQLException {
    for (Connection database : connections) {
      database.close();
    }
  }
}
