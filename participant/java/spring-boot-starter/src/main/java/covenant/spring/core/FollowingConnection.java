package covenant.spring.core;

import covenant.jta.CovenantTransaction;
import covenant.jta.CovenantTransactionManager;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.springframework.aop.support.AopUtils;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.SimpleConnectionHandle;
import org.springframework.jdbc.support.JdbcUtils;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * A connection of a {@link DynamicRouter}. While Spring has bound it to the thread, each statement
 * goes to the database that {@code @DS} names. Spring alone would send them all to the first one.
 */
final class FollowingConnection implements InvocationHandler {
  private static final Set<String> STATEMENTS =
      Set.of("createStatement", "prepareStatement", "prepareCall");

  private final CovenantTransactionManager transactions;
  private final CovenantTransaction transaction;
  private final Supplier<DataSource> chosen;
  private final String firstKey = DynamicRouter.key();
  private final DataSource firstPool;
  private final Connection first;

  /** A group would give another pool for each statement. */
  private final Map<String, Connection> byKey = new HashMap<>();

  private FollowingConnection(CovenantTransactionManager transactions, Supplier<DataSource> chosen)
      throws SQLException {
    this.transactions = transactions;
    this.transaction = transactions.getTransaction();
    this.chosen = chosen;
    firstPool = chosen.get();
    first = firstPool.getConnection();
  }

  static Object open(CovenantTransactionManager transactions, Supplier<DataSource> chosen)
      throws SQLException {
    return Proxy.newProxyInstance(
        FollowingConnection.class.getClassLoader(),
        new Class<?>[] {Connection.class},
        new FollowingConnection(transactions, chosen));
  }

  @Override
  public Object invoke(Object self, Method method, Object[] arguments) throws Throwable {
    String name = method.getName();
    if (name.equals("equals")) {
      return self == arguments[0];
    }
    if (name.equals("isWrapperFor") && arguments[0] == FollowingConnection.class) {
      return true;
    }
    if (name.equals("unwrap") && arguments[0] == FollowingConnection.class) {
      return this;
    }
    if (name.equals("close")) {
      byKey.values().stream().filter(one -> one != first).forEach(JdbcUtils::closeConnection);
    }
    return AopUtils.invokeJoinpointUsingReflection(
        STATEMENTS.contains(name) ? route() : first, method, arguments);
  }

  private Connection route() throws SQLException {
    String key = DynamicRouter.key();
    ConnectionHolder bound =
        key.equals(firstKey) || !transaction.equals(transactions.getTransaction())
            ? null
            : holder();
    if (bound == null) {
      return first;
    }
    if (!byKey.containsKey(key)) {
      byKey.put(key, connect(chosen.get(), bound));
    }
    return byKey.get(key);
  }

  private Connection connect(DataSource pool, ConnectionHolder bound) throws SQLException {
    // As in plain Spring, a replica's reads stay where they see the transaction's writes.
    if (pool == firstPool || !Routes.reachesCovenant(pool)) {
      return first;
    }
    if (!(bound.getConnectionHandle() instanceof SimpleConnectionHandle)) {
      String why =
          "@DS(\"%s\") cannot switch the connection of an EntityManager, which may write later;"
              + " call a @Transactional method for each database inside Covenant.run";
      throw transaction.refuse("CANNOT_JOIN", why.formatted(DynamicRouter.key()));
    }
    return pool.getConnection();
  }

  /** Null if the application or a mapper keeps this connection for itself. */
  private ConnectionHolder holder() throws SQLException {
    for (var bound : Map.copyOf(TransactionSynchronizationManager.getResourceMap()).entrySet()) {
      if (bound.getKey() instanceof DataSource source
          && !Routes.isPool(source)
          && bound.getValue() instanceof ConnectionHolder holder
          && holder.getConnectionHandle() != null
          && holder.getConnection().isWrapperFor(FollowingConnection.class)
          && holder.getConnection().unwrap(FollowingConnection.class) == this) {
        return holder;
      }
    }
    return null;
  }
}
