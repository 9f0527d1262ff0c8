package covenant.spring;

import java.util.HashMap;
import java.util.Map;
import java.util.TreeMap;
import javax.sql.DataSource;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;

/** The pools of a router, which the properties name as BEAN/KEY if they are no beans themselves. */
final class RouterTargets {
  private static final String DEFAULT = "default";

  private RouterTargets() {}

  /** The pools by their names. */
  static Map<String, DataSource> of(String bean, AbstractRoutingDataSource router) {
    Map<String, DataSource> pools = new TreeMap<>();
    router.getResolvedDataSources().forEach((key, pool) -> pools.put(bean + "/" + key, pool));
    DataSource fallback = router.getResolvedDefaultDataSource();
    if (fallback != null && !pools.containsValue(fallback)) {
      pools.put(bean + "/" + DEFAULT, fallback);
    }
    return pools;
  }

  static void replace(AbstractRoutingDataSource router, DataSource pool, DataSource ours) {
    Map<Object, Object> targets = new HashMap<>(router.getResolvedDataSources());
    targets.replaceAll((key, target) -> target == pool ? ours : target);
    router.setTargetDataSources(targets);
    DataSource fallback = router.getResolvedDefaultDataSource();
    if (fallback != null) {
      router.setDefaultTargetDataSource(fallback == pool ? ours : fallback);
    }
    router.initialize();
  }

  static String cure(String bean, AbstractRoutingDataSource router) {
    return ("name each pool of that router with covenant.beans.NAME, or allow a replica with"
            + " covenant.outside; give the pool's own bean, or one of %s")
        .formatted(of(bean, router).keySet());
  }
}
