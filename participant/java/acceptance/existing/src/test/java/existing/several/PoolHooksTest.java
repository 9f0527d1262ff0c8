package existing.several;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.zaxxer.hikari.HikariDataSource;
import covenant.spring.CovenantAutoConfiguration;
import covenant.testing.Servers;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** A DataSource chooses the tenant for each method of its manager, inside another manager's. */
class PoolHooksTest {
  private static final ThreadLocal<String> TENANT = new ThreadLocal<>();

  private static Connection chosen(Connection connection, boolean isMysql) throws SQLException {
    if (TENANT.get() != null && isMysql) {
      connection.setCatalog(TENANT.get());
    } else if (TENANT.get() != null) {
      connection.setSchema(TENANT.get());
    }
    return connection;
  }

  public static class Subclass extends HikariDataSource {
    @Override
    public Connection getConnection() throws SQLException {
      return chosen(super.getConnection(), !getJdbcUrl().contains("postgres"));
    }
  }

  private static DataSource source(String kind, String variable, int size) {
    var pool = kind.equals("subclass") ? new Subclass() : new HikariDataSource();
    pool.setJdbcUrl(Servers.jdbcUrl(variable));
    pool.setMaximumPoolSize(size);
    pool.setMinimumIdle(0);
    boolean isMysql = variable.equals("STOCK_URL");
    if (isMysql) {
      pool.setCatalog("stock");
    } else {
      pool.setSchema("public");
    }
    class Wrapper extends DelegatingDataSource implements AutoCloseable {
      Wrapper() {
        super(pool);
      }

      @Override
      public Connection getConnection() throws SQLException {
        return chosen(super.getConnection(), isMysql);
      }

      @Override
      public void close() {
        pool.close();
      }
    }
    class Lazy extends LazyConnectionDataSourceProxy implements AutoCloseable {
      Lazy() {
        super(new Wrapper());
      }

      @Override
      public void close() {
        pool.close();
      }
    }
    return kind.equals("wrapper") ? new Wrapper() : kind.equals("lazy") ? new Lazy() : pool;
  }

  private record Shop(TransactionTemplate outer, TransactionTemplate inner, JdbcTemplate[] jdbc) {
    /** The schema that each tenant's method has seen. */
    List<String> visit(String look, String... tenants) {
      List<String> seen = new ArrayList<>();
      try {
        outer.executeWithoutResult(status -> {
          jdbc[0].execute("SELECT 1");
          for (String tenant : tenants) {
            TENANT.set(tenant);
            seen.add(inner.execute(same -> jdbc[1].queryForObject(look, String.class)));
          }
        });
      } finally {
        TENANT.remove();
      }
      return seen;
    }
  }

  private static void run(
      String kind, boolean isMysql, int size, String rule, Consumer<Shop> test) {
    DataSource hooked = source(kind, isMysql ? "STOCK_URL" : "ORDERS_URL", size);
    DataSource plain = source("plain", isMysql ? "ORDERS_URL" : "STOCK_URL", 1);
    var runner =
        new ApplicationContextRunner()
            .withConfiguration(AutoConfigurations.of(CovenantAutoConfiguration.class))
            .withUserConfiguration(Managers.class)
            .withBean("hooked", DataSource.class, () -> hooked)
            .withBean("plain", DataSource.class, () -> plain)
            .withPropertyValues(
                "covenant.endpoint=" + Servers.variable("COVENANT_ENDPOINT"),
                "covenant.mode=local",
                "covenant.connection-settings=" + rule,
                "covenant.beans.orders=" + (isMysql ? "plain" : "hooked"),
                "covenant.beans.stock=" + (isMysql ? "hooked" : "plain"));
    runner.run(context ->
        test.accept(
            new Shop(
                new TransactionTemplate(context.getBean("outer", PlatformTransactionManager.class)),
                new TransactionTemplate(context.getBean("inner", PlatformTransactionManager.class)),
                new JdbcTemplate[] {
                  new JdbcTemplate(context.getBean("plain", DataSource.class)),
                  new JdbcTemplate(context.getBean("hooked", DataSource.class))
                })));
  }

  static class Managers {
    @Bean
    PlatformTransactionManager outer(@Qualifier("plain") DataSource source) {
      return new JdbcTransactionManager(source);
    }

    @Bean
    PlatformTransactionManager inner(@Qualifier("hooked") DataSource source) {
      return new JdbcTransactionManager(source);
    }
  }

  @ParameterizedTest
  @CsvSource({
    "wrapper, false, 1",
    "wrapper, true, 1",
    "lazy, false, 1",
    "subclass, false, 2",
    "subclass, true, 2"
  })
  void eachMethodReachesItsTenant(String kind, boolean isMysql, int poolSize) {
    String look = isMysql ? "SELECT DATABASE()" : "SELECT current_schema";
    String red = isMysql ? "other" : "pg_catalog";
    String blue = "information_schema";
    String none = isMysql ? "stock" : "public";
    run(
        kind,
        isMysql,
        poolSize,
        "separate",
        shop -> {
          assertThat(shop.visit(look, red, blue, null, red)).containsExactly(red, blue, none, red);
          assertThat(shop.visit(look, null, blue, red)).containsExactly(none, blue, red);
          assertThat(shop.visit(look, null, null)).containsExactly(none, none);
        });
  }

  @Test
  void aTenantThatAFunctionHasSetIsNotTakenForTheDataSources() {
    Servers.sql(
        "orders",
        "CREATE OR REPLACE FUNCTION hooks_become() RETURNS text LANGUAGE sql"
            + " AS $$ SELECT concat(current_schema, set_config('search_path', 'pg_catalog', true)) $$");
    String look = "SELECT public.hooks_become()";
    run(
        "wrapper",
        false,
        2,
        "separate",
        shop ->
            assertThat(shop.visit(look, null, null))
                .containsExactly("publicpg_catalog", "pg_catalogpg_catalog"));
    run(
        "subclass",
        false,
        2,
        "separate",
        shop ->
            assertThatThrownBy(() -> shop.visit(look, null, null))
                .hasStackTraceContaining("OTHER_SETTINGS"));
    Servers.sql("orders", "DROP FUNCTION hooks_become");
  }

  @Test
  void otherCodeInAFullPoolIsRefusedUnlessTheSettingsAreShared() {
    String look = "SELECT current_schema";
    run(
        "subclass",
        false,
        1,
        "shared",
        shop -> assertThat(shop.visit(look, null, null)).containsExactly("public", "public"));
    run(
        "subclass",
        false,
        1,
        "separate",
        shop ->
            assertThatThrownBy(() -> shop.visit(look, "pg_catalog", "information_schema"))
                .hasStackTraceContaining("OTHER_SETTINGS"));
  }
}
