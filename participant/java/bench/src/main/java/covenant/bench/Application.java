package covenant.bench;

import com.zaxxer.hikari.HikariDataSource;
import jakarta.transaction.TransactionManager;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import javax.sql.DataSource;

/** The application that every side runs. Only its transaction manager and its pools differ. */
abstract class Application {
  static final String UPDATE = "UPDATE accounts SET balance = balance + ? WHERE id = ?";

  TransactionManager transactions;

  /** One for each database. */
  final List<DataSource> pools = new ArrayList<>();

  /** What is closed when the pools are replaced. */
  final List<AutoCloseable> open = new ArrayList<>();

  /** A pool with exactly this many connections. */
  abstract DataSource pool(String database, int size) throws Exception;

  void openPools(int databases, int size) throws Exception {
    for (String database : Databases.NAMES.subList(0, databases)) {
      pools.add(pool(database, size));
    }
  }

  final void closePools() throws Exception {
    pools.clear();
    while (!open.isEmpty()) {
      open.remove(open.size() - 1).close();
    }
  }

  /** Changes the account in each database, and returns when that has been committed. */
  void transfer(int account) throws Exception {
    transactions.begin();
    updateAll(account);
    transactions.commit();
  }

  final void updateAll(int account) throws SQLException {
    for (int place = 0; place < pools.size(); place++) {
      try (Connection connection = pools.get(place).getConnection()) {
        update(connection, account, Databases.amount(place));
      }
    }
  }

  static void update(Connection connection, int account, long amount) throws SQLException {
    try (PreparedStatement update = connection.prepareStatement(UPDATE)) {
      update.setLong(1, amount);
      update.setInt(2, account);
      if (update.executeUpdate() != 1) {
        throw new SQLException("the account " + account + " is missing");
      }
    }
  }

  final DataSource hikari(String database, int size) {
    var pool = new HikariDataSource();
    pool.setJdbcUrl(Databases.url(database));
    pool.setMaximumPoolSize(size);
    open.add(pool);
    return pool;
  }

  /** Sets a system property, unless --java-option has set it. */
  static void setDefault(String property, Object value) {
    System.getProperties().putIfAbsent(property, value.toString());
  }
}
