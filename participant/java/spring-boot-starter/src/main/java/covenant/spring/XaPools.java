package covenant.spring;

import com.zaxxer.hikari.HikariDataSource;
import covenant.jta.Covenant;
import covenant.jta.CovenantDataSource;
import covenant.jta.XaConnections;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import javax.sql.DataSource;
import javax.sql.XADataSource;
import org.springframework.beans.BeanUtils;
import org.springframework.boot.context.properties.bind.BindException;
import org.springframework.boot.context.properties.bind.BindHandler;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.bind.handler.NoUnboundElementsBindHandler;
import org.springframework.boot.context.properties.source.MapConfigurationPropertySource;
import org.springframework.boot.jdbc.DatabaseDriver;
import org.springframework.boot.jdbc.XADataSourceWrapper;
import org.springframework.core.env.Environment;
import org.springframework.util.ClassUtils;

/** Makes the pools of the databases that covenant.xa names, which take part as XA resources. */
final class XaPools implements XADataSourceWrapper {
  private final Environment environment;

  XaPools(Environment environment) {
    this.environment = environment;
  }

  /** The pool joins transactions once covenant.primary or covenant.beans has named its bean. */
  @Override
  public DataSource wrapDataSource(XADataSource source) {
    HikariDataSource pool = new HikariDataSource();
    Binder.get(environment).bind(Pools.FIRST_POOL, Bindable.ofInstance(pool));
    pool.setDataSource(new XaConnections(source));
    return pool;
  }

  /** The connections of the driver's XADataSource. No message quotes the URL. */
  static XaConnections connectionsOf(String prefix, CovenantProperties.Database database) {
    String url = Objects.requireNonNullElse(database.url(), "");
    String type =
        url.startsWith("jdbc:") ? DatabaseDriver.fromJdbcUrl(url).getXaDataSourceClassName() : null;
    String cure = "make the pool with XADataSourceWrapper, and name its bean in covenant.beans";
    if (type == null || !ClassUtils.isPresent(type, null)) {
      String what =
          type == null
              ? "is of no known XA driver; " + cure
              : "needs the class " + type + "; add its driver or, for another class, " + cure;
      throw new IllegalArgumentException(prefix + ".url " + what);
    }
    Object source = BeanUtils.instantiateClass(ClassUtils.resolveClassName(type, null));
    Map<String, String> login = new HashMap<>(Map.of("url", url));
    login.computeIfAbsent("user", unused -> database.username());
    login.computeIfAbsent("password", unused -> database.password());
    try {
      new Binder(new MapConfigurationPropertySource(login))
          .bind(
              "",
              Bindable.ofInstance(source),
              new NoUnboundElementsBindHandler(BindHandler.DEFAULT));
    } catch (BindException e) {
      throw new IllegalArgumentException(
          type + " does not take the URL or the login of " + prefix + "; " + cure);
    }
    return new XaConnections((XADataSource) source);
  }

  /** Gives a pool to Covenant, as an XA resource if covenant.xa has its name. */
  static CovenantDataSource add(Covenant covenant, Wiring wiring, String name, DataSource pool) {
    if (!wiring.xa().contains(name)) {
      return covenant.dataSource(name, pool);
    }
    if (pool instanceof HikariDataSource hikari
        && hikari.getDataSource() instanceof XaConnections xa) {
      return covenant.dataSource(name, pool, xa);
    }
    if (covenant.isInTestMode()) {
      // The test has replaced the database.
      return covenant.dataSource(name, pool);
    }
    String why =
        "covenant.xa names %s, whose bean is no pool of an XADataSource; in the method of that bean,"
            + " return what XADataSourceWrapper makes of the driver's XADataSource";
    throw new IllegalStateException(why.formatted(name));
  }
}
