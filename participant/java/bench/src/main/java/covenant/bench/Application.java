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
  DataSource from;
  DataSource to;

  /** What is closed when the pools are replaced. */
  final List<AutoCloseable> open = new ArrayList<>();

  /** A pool with exactly this many connections. */
  abstract DataSource pool(String database, int size) throws Exception;

  void openPools(int size) throws Exception {
    from = pool(Databases.FROM, size);
    to = pool(Databases.TO, size);
  }

  final void closePools() throws Exception {
    while (!open.isEmpty()) {
      open.remove(open.size() - 1).close();
    }
  }

  /** Moves one unit, and returns when that has been committed. */
  void transfer(int account) throws Exception {
    transactions.begin();
    try (Connection connection = from.getConnection()) {
      update(connection, account, -1);
    }
    try (Connection connection = to.getConnection()) {
      update(connection, account, 1);
    }
    transactions.commit();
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
