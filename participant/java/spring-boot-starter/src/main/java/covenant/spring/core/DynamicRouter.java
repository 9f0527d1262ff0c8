package covenant.spring.core;

import com.baomidou.dynamic.datasource.DynamicRoutingDataSource;
import com.baomidou.dynamic.datasource.ds.ItemDataSource;
import com.baomidou.dynamic.datasource.toolkit.DynamicDataSourceContextHolder;
import com.baomidou.dynamic.datasource.tx.TransactionContext;
import covenant.jta.CovenantTransaction;
import covenant.jta.CovenantTransactionManager;
import java.util.Map;
import java.util.Objects;
import java.util.function.Function;
import java.util.function.Predicate;
import java.util.stream.Stream;
import javax.sql.DataSource;

/** The router of baomidou's dynamic-datasource, which follows {@code @DS}. */
public final class DynamicRouter implements Router {
  private final DynamicRoutingDataSource router;

  private DynamicRouter(DynamicRoutingDataSource router) {
    this.router = router;
  }

  static Router of(Object source) {
    return source instanceof DynamicRoutingDataSource router ? new DynamicRouter(router) : null;
  }

  /** That library puts a wrapper around each pool. */
  static Object withoutWrapper(Object pool) {
    return pool instanceof ItemDataSource item ? item.getRealDataSource() : pool;
  }

  /** What {@code @DS} says in this thread. It is empty for the primary pool. */
  static String key() {
    return Objects.toString(DynamicDataSourceContextHolder.peek(), "");
  }

  @Override
  public Map<String, DataSource> pools() {
    return router.getDataSources();
  }

  /** The router's own method for this would close the pool. */
  @Override
  public void replace(DataSource pool, DataSource ours) {
    Stream.concat(
            Stream.of(pools()),
            router.getGroupDataSources().values().stream().map(group -> group.getDataSourceMap()))
        .forEach(pools -> pools.replaceAll((key, one) -> one == pool ? ours : one));
  }

  /** Makes the bean follow {@code @DS} inside a transaction, where Spring keeps one connection. */
  public DataSource following(
      DataSource bean, CovenantTransactionManager transactions, Predicate<DataSource> isOutside) {
    Function<CovenantTransaction, DataSource> chosen =
        transaction -> {
          if (TransactionContext.getXID() != null) {
            throw transaction.refuse(
                "CANNOT_JOIN",
                "@DSTransactional would commit by itself; use @Transactional in its place");
          }
          DataSource pool = router.determineDataSource();
          if (!Routes.reachesCovenant(pool) && !isOutside.test(pool)) {
            String why =
                "the pool for @DS(\"%s\") was added after the start, so it cannot take part;"
                    + " give the router what Covenant.dataSource makes of it";
            throw transaction.refuse("CANNOT_JOIN", why.formatted(key()));
          }
          return pool;
        };
    return (DataSource)
        Proxies.around(
            bean,
            call ->
                call.getMethod().getName().equals("getConnection")
                        && call.getArguments().length == 0
                        && transactions.getTransaction() != null
                    ? FollowingConnection.open(transactions, chosen)
                    : call.proceed());
  }

  boolean differ(String key, String other) {
    return !key.equals(other) && routeOf(key) != routeOf(other);
  }

  boolean isNamed(String key) {
    return Routes.reachesCovenant(router.getDataSource(key));
  }

  /** A pool, or a group of pools among which the router may choose freely. */
  private Object routeOf(String key) {
    DataSource pool = router.getDataSource(key);
    for (var group : router.getGroupDataSources().values()) {
      if (!pools().containsKey(key) && group.getDataSourceMap().containsValue(pool)) {
        return group;
      }
    }
    return pool;
  }
}
