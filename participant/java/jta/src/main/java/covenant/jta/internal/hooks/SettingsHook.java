package covenant.jta.internal.hooks;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.function.Predicate;
import javax.sql.DataSource;

/**
 * Tells the library what a framework knows about the settings of connections. The Spring Boot
 * starter sets one, and applications need none.
 */
public interface SettingsHook {
  /** The classes of pools and drivers. Each leads to one database, and sets the same each time. */
  List<String> POOLS =
      List.of(
          "com.alibaba.druid.pool.DruidDataSource",
          "com.mchange.v2.c3p0.",
          "com.mysql.",
          "com.zaxxer.hikari.",
          "covenant.jta.",
          "io.agroal.",
          "oracle.",
          "org.apache.commons.dbcp2.",
          "org.apache.tomcat.",
          "org.h2.",
          "org.mariadb.",
          "org.postgresql.",
          "org.springframework.jdbc.datasource.AbstractDriverBasedDataSource",
          "org.springframework.jdbc.datasource.embedded.",
          "org.vibur.");

  /** Where the application's code runs when a pool hands out a connection. */
  enum Code {
    NONE,
    /** It asks for its connection through the interceptor. */
    INTERCEPTED,
    /** As {@link #INTERCEPTED}, but only at the first use of the connection. */
    LATE,
    UNSEEN
  }

  /** A request for a connection. */
  interface Checkout {
    /** As {@link DataSource#getConnection()}. */
    Connection connect() throws SQLException;
  }

  /** It answers a request in the place of a DataSource. */
  interface Interceptor {
    /** {@code real} asks that DataSource. */
    Connection connect(Checkout real) throws SQLException;
  }

  /** Whether this very class is one of {@link #POOLS}. */
  static boolean isPool(Class<?> type) {
    return POOLS.stream().anyMatch(type.getName()::startsWith);
  }

  /** The class whose getConnection runs. */
  static Class<?> ownerOfCheckout(DataSource source) {
    try {
      return source.getClass().getMethod("getConnection").getDeclaringClass();
    } catch (NoSuchMethodException e) {
      throw new IllegalStateException(e);
    }
  }

  /**
   * Finds the application's code in a pool, and sends its requests for a connection through {@code
   * beneath} if that is possible. A proxy that runs the code later does so through {@code late}.
   */
  default Code intercept(DataSource pool, Interceptor beneath, Interceptor late) {
    return isPool(ownerOfCheckout(pool)) ? Code.NONE : Code.UNSEEN;
  }

  /** Whether a further connection is known to need a wait. */
  default boolean isFull(DataSource pool) {
    return false;
  }

  /** Whether the framework has bound a connection to this thread for any code to use. */
  default boolean isBound(Predicate<Connection> isIt) {
    return false;
  }
}
