package covenant.spring;

import com.zaxxer.hikari.HikariDataSource;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.springframework.boot.context.properties.bind.BindException;
import org.springframework.boot.context.properties.bind.BindHandler;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.bind.UnboundConfigurationPropertiesException;
import org.springframework.boot.context.properties.bind.handler.NoUnboundElementsBindHandler;
import org.springframework.boot.context.properties.source.MapConfigurationPropertySource;
import org.springframework.boot.jdbc.DatabaseDriver;
import org.springframework.core.env.Environment;
import org.springframework.util.ClassUtils;

/** The pools of the configured databases. Each connects at its first use. */
final class Pools implements AutoCloseable {
  private static final Map<DatabaseDriver, String> DEPENDENCIES =
      Map.of(
          DatabaseDriver.POSTGRESQL, "org.postgresql:postgresql",
          DatabaseDriver.MARIADB, "org.mariadb.jdbc:mariadb-java-client",
          DatabaseDriver.MYSQL, "com.mysql:mysql-connector-j");

  static final String FIRST_POOL = "spring.datasource.hikari";

  final Map<String, HikariDataSource> byName = new LinkedHashMap<>();

  Pools(CovenantProperties properties, Environment environment) {
    Binder binder = Binder.get(environment);
    String first = properties.primary();
    if (first == null && properties.databases().size() == 1 && !Wiring.namesOwnPools(environment)) {
      first = properties.databases().keySet().iterator().next();
    }
    for (String name : properties.databases().keySet()) {
      HikariDataSource pool = new HikariDataSource();
      pool.setPoolName(name);
      if (name.equals(first)) {
        binder.bind(FIRST_POOL, Bindable.ofInstance(pool));
      }
      boolean isXa = Wiring.of(environment).xa().contains(name);
      configure(pool, "covenant.databases." + name, properties.databases().get(name), isXa);
      byName.put(name, pool);
    }
    if (first == null
        && !byName.isEmpty()
        && !Wiring.namesOwnPools(environment)
        && Set.of("jms", "kafka", "rabbit").containsAll(Wiring.of(environment).outside())
        && binder.bind(FIRST_POOL, Bindable.mapOf(String.class, String.class)).isBound()) {
      throw new IllegalStateException(
          FIRST_POOL + " applies to no pool; remove it, or set covenant.primary");
    }
  }

  private static void configure(
      HikariDataSource pool, String prefix, CovenantProperties.Database database, boolean isXa) {
    if (isXa) {
      pool.setDataSource(XaPools.connectionsOf(prefix, database));
    } else {
      pool.setJdbcUrl(database.url());
      pool.setUsername(database.username());
      pool.setPassword(database.password());
    }
    if (database.hikari() != null) {
      try {
        new Binder(new MapConfigurationPropertySource(database.hikari()))
            .bind(
                "",
                Bindable.ofInstance(pool),
                new NoUnboundElementsBindHandler(BindHandler.DEFAULT));
      } catch (BindException e) {
        // Spring Boot would print the values, and one may be a password.
        List<?> names =
            e.getCause() instanceof UnboundConfigurationPropertiesException unbound
                ? unbound.getUnboundProperties().stream().map(one -> one.getName()).toList()
                : List.of(e.getName());
        throw new IllegalArgumentException(
            prefix + ".hikari has a wrong name or value in " + names + "; see HikariCP's settings");
      }
    }
    if (!isXa && pool.getDriverClassName() == null) {
      pool.setDriverClassName(driverOf(prefix + ".url", database.url()));
    }
  }

  /** The messages do not quote the URL, because it may have a password. */
  private static String driverOf(String property, String url) {
    DatabaseDriver driver =
        url != null && url.startsWith("jdbc:")
            ? DatabaseDriver.fromJdbcUrl(url)
            : DatabaseDriver.UNKNOWN;
    if (driver == DatabaseDriver.UNKNOWN) {
      throw new IllegalArgumentException(
          property + " must begin with jdbc:postgresql://, jdbc:mariadb:// or jdbc:mysql://");
    }
    // These two drivers do not understand such a login, and would log its password as a port.
    if (url.matches("jdbc:(postgresql|mariadb)://[^?]*@.*")) {
      throw new IllegalArgumentException(
          property + " has a login before its host; use the properties username and password");
    }
    if (!ClassUtils.isPresent(driver.getDriverClassName(), null)) {
      throw new IllegalArgumentException(
          property
              + " needs a driver; add the dependency "
              + DEPENDENCIES.getOrDefault(driver, "with " + driver.getDriverClassName()));
    }
    return driver.getDriverClassName();
  }

  @Override
  public void close() {
    byName.values().forEach(HikariDataSource::close);
  }
}
