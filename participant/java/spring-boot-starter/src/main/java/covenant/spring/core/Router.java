package covenant.spring.core;

import java.util.HashMap;
import java.util.Map;
import java.util.TreeMap;
import javax.sql.DataSource;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;

/** A data source that chooses one of its pools for each connection. */
public interface Router {
  /** The pools by their keys. */
  Map<String, DataSource> pools();

  void replace(DataSource pool, DataSource ours);

  /** Null unless this is a router whose pools can be seen. */
  static Router of(Object source) {
    if (source instanceof AbstractRoutingDataSource router) {
      return new Springs(router);
    }
    return Routes.HAS_DYNAMIC ? DynamicRouter.of(source) : null;
  }

  /** The pools as the properties name them if they are no beans themselves. */
  default Map<String, DataSource> poolsIn(String bean) {
    Map<String, DataSource> named = new TreeMap<>();
    pools().forEach((key, pool) -> named.put(bean + "/" + key, pool));
    return named;
  }

  default String cure(String bean) {
    return ("name each pool of that router with covenant.beans.NAME, or allow a replica with"
            + " covenant.outside; give the pool's own bean, or one of %s")
        .formatted(poolsIn(bean).keySet());
  }

  /** Spring's own kind. */
  record Springs(AbstractRoutingDataSource router) implements Router {
    @Override
    public Map<String, DataSource> pools() {
      Map<String, DataSource> pools = new HashMap<>();
      router.getResolvedDataSources().forEach((key, pool) -> pools.put(String.valueOf(key), pool));
      DataSource fallback = router.getResolvedDefaultDataSource();
      if (fallback != null && !pools.containsValue(fallback)) {
        DataSource namesake = pools.put("default", fallback);
        if (namesake != null) {
          pools.put("default-key", namesake);
        }
      }
      return pools;
    }

    @Override
    public void replace(DataSource pool, DataSource ours) {
      Map<Object, Object> targets = new HashMap<>(router.getResolvedDataSources());
      targets.replaceAll((key, target) -> target == pool ? ours : target);
      router.setTargetDataSources(targets);
      DataSource fallback = router.getResolvedDefaultDataSource();
      if (fallback != null) {
        router.setDefaultTargetDataSource(fallback == pool ? ours : fallback);
      }
      router.initialize();
    }
  }
}
