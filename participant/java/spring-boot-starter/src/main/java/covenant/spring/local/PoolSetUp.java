package covenant.spring.local;

import com.zaxxer.hikari.HikariDataSource;
import com.zaxxer.hikari.HikariPoolMXBean;
import covenant.jta.ConnectionHook.Interceptor;
import covenant.jta.ConnectionHook.SetUp;
import covenant.spring.core.Proxies;
import covenant.spring.core.Routes;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.util.ClassUtils;

/**
 * The application's code in a DataSource, which may choose a tenant for each connection.
 *
 * @param lowest the wrapper beneath which there is no such code, or null
 */
record PoolSetUp(DataSource pool, DelegatingDataSource lowest) implements SetUp {
  /** Null if only Spring's classes and a known pool run for a new connection. */
  static SetUp of(DataSource pool) {
    DelegatingDataSource lowest = null;
    DataSource source = pool;
    while (source instanceof DelegatingDataSource wrapper) {
      lowest = hasHook(wrapper) ? wrapper : lowest;
      source = wrapper.getTargetDataSource();
    }
    if (source == null ? lowest != null : hasHook(source)) {
      return new PoolSetUp(pool, null);
    }
    return lowest == null ? null : new PoolSetUp(pool, lowest);
  }

  private static boolean hasHook(DataSource source) {
    Class<?> owner = ClassUtils.getMethod(source.getClass(), "getConnection").getDeclaringClass();
    return !owner.getName().startsWith("org.springframework.jdbc.")
        && !owner.getName().startsWith("com.baomidou.")
        && !Routes.isPool(owner);
  }

  @Override
  public void intercept(Interceptor beneath, Interceptor late) {
    DataSource source = pool;
    while (lowest != null && source != lowest) {
      DelegatingDataSource wrapper = (DelegatingDataSource) source;
      source = wrapper.getTargetDataSource();
      if (wrapper instanceof LazyConnectionDataSourceProxy) {
        putBeneath(wrapper, late);
      }
    }
    if (lowest != null) {
      putBeneath(lowest, beneath);
    }
  }

  private static void putBeneath(DelegatingDataSource wrapper, Interceptor beneath) {
    DataSource target = wrapper.getTargetDataSource();
    Object proxy =
        Proxies.around(
            target,
            call ->
                call.getMethod().getName().equals("getConnection")
                        && call.getArguments().length == 0
                    ? beneath.connect(target::getConnection)
                    : call.proceed());
    wrapper.setTargetDataSource((DataSource) proxy);
  }

  @Override
  public boolean hasRoom() {
    try {
      HikariDataSource hikari = pool.unwrap(HikariDataSource.class);
      HikariPoolMXBean now = hikari == null ? null : hikari.getHikariPoolMXBean();
      return now != null
          && now.getThreadsAwaitingConnection() == 0
          && now.getActiveConnections() < hikari.getMaximumPoolSize();
    } catch (SQLException | UnsupportedOperationException anotherKindOfPool) {
      return false;
    }
  }
}
