package covenant.spring.core;

import com.baomidou.dynamic.datasource.DynamicRoutingDataSource;
import com.baomidou.dynamic.datasource.ds.ItemDataSource;
import com.baomidou.dynamic.datasource.toolkit.DynamicDataSourceContextHolder;
import com.baomidou.dynamic.datasource.tx.TransactionContext;
import covenant.jta.CovenantTransactionManager;
import java.util.Map;
import java.util.Objects;
import java.util.function.Predicate;
import java.util.function.Supplier;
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
  public Object following(
      Object bean, CovenantTransactionManager transactions, Predicate<DataSource> isOutside) {
    Supplier<DataSource> chosen =
        () -> {
          DataSource pool = router.determineDataSource();
          if (!Routes.reachesCovenant(pool) && !isOutside.test(pool)) {
            String why =
                "the pool for @DS(\"%s\") was added after the start, so it cannot take part; give the router what Covenant.dataSource makes of it";
            throw transactions.getTransaction().refuse("CANNOT_JOIN", why.formatted(key()));
          }
          return pool;
        };
    return Proxies.around(
        bean,
        call ->
            call.getMethod().getName().equals("getConnection")
                    && call.getArguments().length == 0
                    && transactions.getTransaction() != null
                    // @DSTransactional keeps its connections itself.
                    && TransactionContext.getXID() == null
                ? FollowingConnection.open(transactions, chosen)
                : call.proceed());
  }

  /** A router that is named as one database has one connection, so a transaction cannot switch. */
  public void checkOneRoute(CovenantTransactionManager transactions) {
    if (transactions.getTransaction() == null) {
      return;
    }
    String first = (String) transactions.getResource(router);
    if (first == null) {
      transactions.putResource(router, key());
    } else if (!first.equals(key()) && routeOf(first) != routeOf(key())) {
      String why =
          "@DS(\"%s\") needs another pool of a router that is named as one database; name each pool with covenant.beans.NAME=BEAN/KEY";
      throw transactions.getTransaction().refuse("CANNOT_JOIN", why.formatted(key()));
    }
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
