package covenant.spring.core;

import covenant.jta.CovenantDataSource;
import java.sql.SQLException;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;

/** Follows a data source through Spring's proxies and routers to its pools. */
public final class Routes {
  private Routes() {}

  /** Whether all connections of a data source come from Covenant. */
  public static boolean takesPart(DataSource source) {
    List<DataSource> pools = poolsOf(source);
    return !pools.isEmpty() && pools.stream().allMatch(Routes::isOurs);
  }

  /** Whether some do, as behind a router with a replica. */
  public static boolean reachesCovenant(DataSource source) {
    return poolsOf(source).stream().anyMatch(Routes::isOurs);
  }

  public static boolean isRouter(DataSource source) {
    return routerIn(source) != null;
  }

  /** The router that a data source is or wraps, or null. */
  public static AbstractRoutingDataSource routerIn(DataSource source) {
    return plain(source) instanceof AbstractRoutingDataSource router
        ? router
        : plain(source) instanceof DelegatingDataSource wrapper
            ? routerIn(wrapper.getTargetDataSource())
            : null;
  }

  public static List<DataSource> poolsOf(DataSource source) {
    if (source == null) {
      return List.of();
    }
    if (Proxies.isOurs(source)) {
      return List.of(source);
    }
    if (plain(source) instanceof AbstractRoutingDataSource router) {
      return Stream.concat(
              router.getResolvedDataSources().values().stream(),
              Stream.ofNullable(router.getResolvedDefaultDataSource()))
          .flatMap(target -> poolsOf(target).stream())
          .distinct()
          .toList();
    }
    return plain(source) instanceof DelegatingDataSource wrapper
        ? poolsOf(wrapper.getTargetDataSource())
        : List.of(source);
  }

  private static Object plain(DataSource source) {
    return source == null
        ? null
        : Objects.requireNonNullElse(AopProxyUtils.getSingletonTarget(source), source);
  }

  public static boolean isOurs(DataSource pool) {
    try {
      return pool.isWrapperFor(CovenantDataSource.class);
    } catch (SQLException | RuntimeException e) {
      return false;
    }
  }
}
