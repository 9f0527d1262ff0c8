package covenant.spring.local;

import com.zaxxer.hikari.HikariDataSource;
import com.zaxxer.hikari.HikariPoolMXBean;
import covenant.jta.ConnectionHook.SetUp;
import covenant.spring.core.Proxies;
import covenant.spring.core.Routes;
import java.lang.reflect.Array;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Set;
import javax.sql.DataSource;
import org.springframework.aop.support.AopUtils;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.util.ClassUtils;

/**
 * The application's code in a DataSource, which may choose a tenant for each connection. Beneath a
 * DelegatingDataSource, the transaction's own connection can take the place of a new one.
 */
final class PoolSetUp implements SetUp {
  /** The transaction has its modes, and the application's code would end it. */
  private static final Set<String> NOT_SENT =
      Set.of(
          "close", "commit", "rollback", "setAutoCommit", "setReadOnly", "setTransactionIsolation");

  private final DataSource pool;

  /** Null if nothing can be put beneath the application's code. */
  private final ThreadLocal<Connection> next;

  private PoolSetUp(DataSource pool, ThreadLocal<Connection> next) {
    this.pool = pool;
    this.next = next;
  }

  /** Null if only Spring's classes and a known pool run for a new connection. */
  static SetUp of(DataSource pool) {
    DelegatingDataSource lastHook = null;
    DataSource source = pool;
    while (source instanceof DelegatingDataSource wrapper) {
      lastHook = hasHook(wrapper) ? wrapper : lastHook;
      source = wrapper.getTargetDataSource();
    }
    if (source != null && hasHook(source)) {
      return new PoolSetUp(pool, null);
    }
    if (lastHook == null || lastHook.getTargetDataSource() == null) {
      return lastHook == null ? null : new PoolSetUp(pool, null);
    }
    ThreadLocal<Connection> next = new ThreadLocal<>();
    lastHook.setTargetDataSource(
        (DataSource)
            Proxies.around(
                lastHook.getTargetDataSource(),
                call -> {
                  Connection lent = next.get();
                  if (lent == null || !call.getMethod().getName().equals("getConnection")) {
                    return call.proceed();
                  }
                  next.remove();
                  return lent;
                }));
    return new PoolSetUp(pool, next);
  }

  private static boolean hasHook(DataSource source) {
    Class<?> owner = ClassUtils.getMethod(source.getClass(), "getConnection").getDeclaringClass();
    return !owner.getName().startsWith("org.springframework.jdbc.")
        && !owner.getName().startsWith("com.baomidou.")
        && !Routes.isPool(owner);
  }

  @Override
  public boolean runOn(Connection connection) throws SQLException {
    if (next == null) {
      return false;
    }
    boolean[] isOver = {false};
    next.set(
        proxy(
            Connection.class,
            (self, method, arguments) ->
                isOver[0] || NOT_SENT.contains(method.getName())
                    ? nothing(method.getReturnType())
                    : AopUtils.invokeJoinpointUsingReflection(connection, method, arguments)));
    try {
      Connection made = pool.getConnection();
      // A wrapper may count its open connections. What it resets then must hold on.
      isOver[0] = true;
      made.close();
      return next.get() == null;
    } finally {
      next.remove();
    }
  }

  private static Object nothing(Class<?> type) {
    if (type.isInterface()) {
      return proxy(type, (self, method, arguments) -> nothing(method.getReturnType()));
    }
    return type.isPrimitive() && type != void.class
        ? Array.get(Array.newInstance(type, 1), 0)
        : null;
  }

  private static <T> T proxy(Class<T> type, InvocationHandler calls) {
    InvocationHandler withIdentity =
        (self, method, arguments) ->
            switch (method.getName()) {
              case "equals" -> self == arguments[0];
              case "hashCode" -> System.identityHashCode(self);
              default -> calls.invoke(self, method, arguments);
            };
    ClassLoader loader = PoolSetUp.class.getClassLoader();
    return type.cast(Proxy.newProxyInstance(loader, new Class<?>[] {type}, withIdentity));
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
