package covenant.spring.core;

import com.zaxxer.hikari.HikariDataSource;
import com.zaxxer.hikari.HikariPoolMXBean;
import covenant.jta.internal.hooks.SettingsHook;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.function.Predicate;
import javax.sql.DataSource;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.UserCredentialsDataSourceAdapter;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Finds the application's code in a DataSource, which may choose a tenant for each connection. */
public final class PoolSettings implements SettingsHook {
  @Override
  public Code intercept(DataSource pool, Interceptor beneath, Interceptor late) {
    DelegatingDataSource lowest = null;
    DataSource source = pool;
    while (source instanceof DelegatingDataSource wrapper) {
      if (wrapper instanceof UserCredentialsDataSourceAdapter) {
        // It may choose a login for each thread.
        return Code.UNSEEN;
      }
      lowest = hasHook(wrapper) ? wrapper : lowest;
      source = wrapper.getTargetDataSource();
    }
    if (source == null ? lowest != null : hasHook(source)) {
      return Code.UNSEEN;
    }
    if (lowest == null) {
      return Code.NONE;
    }
    Code code = Code.INTERCEPTED;
    for (source = pool; source != lowest; ) {
      DelegatingDataSource wrapper = (DelegatingDataSource) source;
      source = wrapper.getTargetDataSource();
      if (wrapper instanceof LazyConnectionDataSourceProxy) {
        putBeneath(wrapper, late);
        code = Code.LATE;
      }
    }
    putBeneath(lowest, beneath);
    return code;
  }

  private static boolean hasHook(DataSource source) {
    Class<?> owner = SettingsHook.ownerOfCheckout(source);
    return !owner.getName().startsWith("org.springframework.jdbc.")
        && !owner.getName().startsWith("com.baomidou.")
        && !SettingsHook.isPool(owner);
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
  public boolean isFull(DataSource pool) {
    try {
      HikariDataSource hikari = pool.unwrap(HikariDataSource.class);
      HikariPoolMXBean now = hikari == null ? null : hikari.getHikariPoolMXBean();
      return now != null
          && (now.getThreadsAwaitingConnection() > 0
              || now.getActiveConnections() >= hikari.getMaximumPoolSize());
    } catch (SQLException | UnsupportedOperationException anotherKindOfPool) {
      return false;
    }
  }

  @Override
  public boolean isBound(Predicate<Connection> isIt) {
    return List.copyOf(TransactionSynchronizationManager.getResourceMap().values()).stream()
        .anyMatch(bound ->
            bound instanceof ConnectionHolder holder
                && holder.getConnectionHandle() != null
                && isIt.test(holder.getConnection()));
  }
}
