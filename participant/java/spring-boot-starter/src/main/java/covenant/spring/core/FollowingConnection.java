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
import java.util.function.Function;
import java.util.stream.Stream;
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
  private final Function<CovenantTransaction, DataSource> chosen;
  private final String firstKey = DynamicRouter.key();
  private final DataSource firstPool;
  private final Connection first;

  /** A callback after the commit needs new connections. */
  private record Route(String key, boolean isInTransaction) {}

  /** It has null for a pool outside. A group would give another pool for each statement. */
  private final Map<Route, Connection> byRoute = new HashMap<>();

  private FollowingConnection(
      CovenantTransactionManager transactions, Function<CovenantTransaction, DataSource> chosen)
      throws SQLException {
    this.transactions = transactions;
    this.transaction = transactions.getTransaction();
    this.chosen = chosen;
    firstPool = chosen.apply(transaction);
    first = firstPool.getConnection();
  }

  /**
   * @param chosen gives the pool for the thread's key
   */
  static Object open(
      CovenantTransactionManager transactions, Function<CovenantTransaction, DataSource> chosen)
      throws SQLException {
    return proxy(Connection.class, new FollowingConnection(transactions, chosen));
  }

  private static Object proxy(Class<?> type, InvocationHandler handler) {
    return Proxy.newProxyInstance(
        FollowingConnection.class.getClassLoader(), new Class<?>[] {type}, handler);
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
      others().forEach(JdbcUtils::closeConnection);
    }
    if (name.equals("rollback") && arguments != null && others().findAny().isPresent()) {
      throw transaction.refuse(
          "CANNOT_JOIN", "a savepoint covers only one database of a router; use a NESTED method");
    }
    return STATEMENTS.contains(name)
        ? statement(method, arguments)
        : AopUtils.invokeJoinpointUsingReflection(first, method, arguments);
  }

  private Stream<Connection> others() {
    return byRoute.values().stream().filter(one -> one != null && one != first);
  }

  private Object statement(Method method, Object[] arguments) throws Throwable {
    ConnectionHolder bound = DynamicRouter.key().equals(firstKey) ? null : holder();
    Route route =
        new Route(
            bound == null ? firstKey : DynamicRouter.key(), transactions.getTransaction() != null);
    if (bound != null && !byRoute.containsKey(route)) {
      byRoute.put(route, connect(chosen.apply(transaction), bound));
    }
    Connection target = bound == null ? first : byRoute.get(route);
    Object statement =
        AopUtils.invokeJoinpointUsingReflection(target == null ? first : target, method, arguments);
    return target == null ? onlyReading(statement, method.getReturnType(), route.key) : statement;
  }

  /** As in plain Spring, a replica's reads stay where they see the transaction's writes. */
  private Object onlyReading(Object statement, Class<?> type, String key) {
    return proxy(
        type,
        (self, method, arguments) -> {
          String name = method.getName();
          if (name.equals("equals")) {
            return self == arguments[0];
          }
          if (!name.matches("execute.*(Update|Batch)")) {
            Object result = AopUtils.invokeJoinpointUsingReflection(statement, method, arguments);
            // Only the result of this call says whether it was a query.
            if (!name.equals("execute") || (Boolean) result) {
              return result;
            }
          }
          String why =
              "a write under @DS(\"%s\") would reach another database, because its pool has no name;"
                  + " name each pool with covenant.beans.NAME=BEAN/KEY";
          throw transaction.refuse("CANNOT_JOIN", why.formatted(key));
        });
  }

  private Connection connect(DataSource pool, ConnectionHolder bound) throws SQLException {
    if (pool == firstPool) {
      return first;
    }
    if (!Routes.reachesCovenant(pool) && Routes.reachesCovenant(firstPool)) {
      return null;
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
