package covenant.spring.core;

import covenant.jta.CovenantDataSource;
import covenant.jta.internal.hooks.SettingsHook;
import java.sql.SQLException;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.util.ClassUtils;

/** Follows a data source through proxies and routers to its pools. */
public final class Routes {
  static final boolean HAS_DYNAMIC =
      ClassUtils.isPresent("com.baomidou.dynamic.datasource.DynamicRoutingDataSource", null);

  private Routes() {}

  /** Whether a data source is of a kind that is known to be no router. */
  public static boolean isPool(DataSource source) {
    Object pool = HAS_DYNAMIC ? DynamicRouter.withoutWrapper(plain(source)) : plain(source);
    return Stream.<Class<?>>iterate(pool.getClass(), Objects::nonNull, Class::getSuperclass)
        .anyMatch(SettingsHook::isPool);
  }

  /**
   * The data sources behind this one that may or may not be routers, and that no property names.
   */
  public static List<DataSource> unknownIn(DataSource source) {
    return poolsOf(source).stream().filter(one -> !isPool(one) && !isMarked(one)).toList();
  }

  private static boolean isMarked(DataSource source) {
    return Proxies.has(source, Proxies.OfPool.class) || Proxies.has(source, Proxies.OfRouter.class);
  }

  /** Whether all connections of a data source come from Covenant. */
  public static boolean takesPart(DataSource source) {
    List<DataSource> pools = poolsOf(source);
    return !pools.isEmpty() && pools.stream().allMatch(Routes::isOurs);
  }

  /** Whether some do, as behind a router with a replica. */
  public static boolean reachesCovenant(DataSource source) {
    return poolsOf(source).stream().anyMatch(Routes::isOurs);
  }

  /** Whether some come from this one of Covenant's data sources. */
  public static boolean leadsTo(DataSource source, DataSource ours) {
    for (DataSource pool : poolsOf(source)) {
      try {
        if (pool.isWrapperFor(CovenantDataSource.class)
            && pool.unwrap(CovenantDataSource.class) == ours) {
          return true;
        }
      } catch (SQLException | RuntimeException e) {
        // A router of the application's may have no target now.
        continue;
      }
    }
    return false;
  }

  public static boolean isRouter(DataSource source) {
    return routerIn(source) != null
        || poolsOf(source).stream().anyMatch(one -> Proxies.has(one, Proxies.OfRouter.class));
  }

  /** The router that a data source is or wraps, or null. */
  public static Router routerIn(DataSource source) {
    return plain(source) instanceof DelegatingDataSource wrapper
        ? routerIn(wrapper.getTargetDataSource())
        : Router.of(plain(source));
  }

  public static List<DataSource> poolsOf(DataSource source) {
    if (source == null) {
      return List.of();
    }
    if (isMarked(source)) {
      return List.of(source);
    }
    Router router = Router.of(plain(source));
    if (router != null) {
      return router.pools().values().stream()
          .flatMap(target -> poolsOf(target).stream())
          .distinct()
          .toList();
    }
    return plain(source) instanceof DelegatingDataSource wrapper
        ? poolsOf(wrapper.getTargetDataSource())
        : List.of(source);
  }

  private static Object plain(DataSource source) {
    return source != null && AopProxyUtils.getSingletonTarget(source) instanceof DataSource target
        ? plain(target)
        : source;
  }

  public static boolean isOurs(DataSource pool) {
    try {
      return isMarked(pool) || pool.isWrapperFor(CovenantDataSource.class);
    } catch (SQLException | RuntimeException e) {
      return false;
    }
  }
}
