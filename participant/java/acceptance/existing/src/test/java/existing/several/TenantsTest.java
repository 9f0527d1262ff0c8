package existing.several;

import static org.assertj.core.api.Assertions.assertThat;

import com.zaxxer.hikari.HikariDataSource;
import covenant.jta.Errors;
import covenant.spring.CovenantAutoConfiguration;
import covenant.testing.Servers;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Random;
import java.util.function.Consumer;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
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

/** Methods of one manager choose tenants inside another's, with Covenant and without it. */
class TenantsTest {
  private static final ThreadLocal<String> TENANT = new ThreadLocal<>();
  private static final String SEEN =
      "concat_ws(' ', current_schema, current_user, nullif(current_setting('app.tenant', true), ''))";

  @BeforeAll
  static void createBooks() {
    Servers.sql(
        "orders",
        """
        CREATE SCHEMA books; CREATE TABLE books.seen (line text); CREATE TABLE books.late ();
        CREATE FUNCTION books.note() RETURNS trigger LANGUAGE plpgsql
        AS $$ BEGIN INSERT INTO books.seen VALUES (%s); RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER late AFTER INSERT ON books.late INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION books.note();
        CREATE FUNCTION books.become(text) RETURNS text LANGUAGE sql
        AS $$ SELECT set_config('app.tenant', $1, true) $$;
        GRANT USAGE ON SCHEMA books, covenant_agent TO pg_read_all_stats;
        GRANT ALL ON ALL TABLES IN SCHEMA books, covenant_agent TO pg_read_all_stats\
        """
            .formatted(SEEN));
  }

  @AfterAll
  static void dropBooks() {
    Servers.sql(
        "orders",
        """
        DROP SCHEMA books CASCADE; REVOKE ALL ON SCHEMA covenant_agent FROM pg_read_all_stats;
        REVOKE ALL ON ALL TABLES IN SCHEMA covenant_agent FROM pg_read_all_stats\
        """);
  }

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

  private static DataSource source(String kind, boolean isMysql, int size) {
    var pool = kind.equals("subclass") ? new Subclass() : new HikariDataSource();
    pool.setJdbcUrl(Servers.jdbcUrl(isMysql ? "STOCK_URL" : "ORDERS_URL"));
    pool.setMaximumPoolSize(size);
    pool.setMinimumIdle(0);
    if (isMysql) {
      pool.setCatalog("stock");
    } else {
      pool.setSchema("public");
      pool.setConnectionInitSql("SET work_mem = '5MB'");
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

  /** {@code error} is null after a success. */
  private record Result(RuntimeException error, List<String> seen, List<String> stored) {}

  private record Shop(
      String kind,
      boolean isMysql,
      PlatformTransactionManager outer,
      PlatformTransactionManager inner,
      JdbcTemplate other,
      JdbcTemplate jdbc) {
    Result visit(List<String> tenants, int writers) {
      List<String> seen = new ArrayList<>();
      RuntimeException error = null;
      try {
        new TransactionTemplate(outer)
            .executeWithoutResult(status -> {
              other.execute("SELECT 1");
              for (String tenant : tenants) {
                TENANT.set(tenant);
                boolean writes = !isMysql && (writers >> seen.size()) % 2 == 1;
                seen.add(new TransactionTemplate(inner).execute(same -> method(tenant, writes)));
              }
            });
      } catch (RuntimeException e) {
        error = e;
      } finally {
        TENANT.remove();
      }
      var stored = Servers.sql("orders", "DELETE FROM books.seen RETURNING line");
      return new Result(error, seen, stored.stream().sorted().toList());
    }

    private String method(String tenant, boolean writes) {
      if (tenant != null && kind.equals("statement")) {
        jdbc.queryForObject("SELECT set_config('app.tenant', ?, true)", String.class, tenant);
        jdbc.execute("SET LOCAL ROLE " + (tenant.equals("books") ? "pg_read_all_stats" : "NONE"));
      } else if (tenant != null && kind.equals("function")) {
        jdbc.queryForObject("SELECT books.become(?)", String.class, tenant);
      }
      if (writes) {
        jdbc.update("INSERT INTO books.late DEFAULT VALUES");
      }
      return jdbc.queryForObject("SELECT " + (isMysql ? "DATABASE()" : SEEN), String.class);
    }
  }

  private static void run(
      String kind, boolean isMysql, int size, String property, Consumer<Shop> test) {
    DataSource hooked = source(kind, isMysql, size);
    DataSource plain = source("plain", !isMysql, 1);
    var runner =
        new ApplicationContextRunner()
            .withConfiguration(AutoConfigurations.of(CovenantAutoConfiguration.class))
            .withUserConfiguration(Managers.class)
            .withBean("hooked", DataSource.class, () -> hooked)
            .withBean("plain", DataSource.class, () -> plain, bean -> bean.setPrimary(true))
            .withPropertyValues(
                "covenant.endpoint=" + Servers.endpoint(),
                "covenant.mode=local",
                property,
                "covenant.beans.orders=" + (isMysql ? "plain" : "hooked"),
                "covenant.beans.stock=" + (isMysql ? "hooked" : "plain"));
    runner.run(context ->
        test.accept(
            new Shop(
                kind,
                isMysql,
                context.getBean("outer", PlatformTransactionManager.class),
                context.getBean("inner", PlatformTransactionManager.class),
                new JdbcTemplate(context.getBean("plain", DataSource.class)),
                new JdbcTemplate(context.getBean("hooked", DataSource.class)))));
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
    "local, wrapper, false, 1",
    "local, wrapper, true, 1",
    "local, lazy, false, 1",
    "local, subclass, false, 2",
    "local, subclass, true, 2",
    "local, statement, false, 1",
    "local, function, false, 2",
    "jta, wrapper, false, 1",
    "jta, subclass, false, 2",
    "jta, statement, false, 2",
    "jta, function, false, 1"
  })
  void aProgramHasItsUsualResultOrStoresNothing(String mode, String kind, boolean isMysql, int size)
      throws Exception {
    DataSource hooked = source(kind, isMysql, 2);
    DataSource other = source("plain", !isMysql, 1);
    try (var one = (AutoCloseable) hooked;
        var two = (AutoCloseable) other) {
      var without =
          new Shop(
              kind,
              isMysql,
              new JdbcTransactionManager((DataSource) two),
              new JdbcTransactionManager((DataSource) one),
              new JdbcTemplate(other),
              new JdbcTemplate(hooked));
      run(kind, isMysql, size, "covenant.mode=" + mode, shop -> compare(shop, without));
    }
  }

  private static void compare(Shop shop, Shop without) {
    var tenants = Arrays.asList(shop.isMysql ? "other" : "books", "information_schema", null);
    Random dice = new Random(7);
    for (int run = 0; run < 16; run++) {
      String usual = tenants.get(run % 3);
      List<String> program =
          Stream.generate(() -> dice.nextInt(3) == 0 ? tenants.get(dice.nextInt(3)) : usual)
              .limit(3)
              .toList();
      int writers = dice.nextInt(8);
      Result right = without.visit(program, writers);
      Result ours = shop.visit(program, writers);
      assertThat(right.error).isNull();
      if (program.stream().distinct().count() == 1) {
        assertThat(ours).as("%s", program).isEqualTo(right);
      } else {
        assertThat(ours.error).as("%s", program).hasStackTraceContaining("OTHER_SETTINGS");
        assertThat(Errors.reason(ours.error)).isEqualTo("OTHER_SETTINGS");
        assertThat(ours.seen).isEqualTo(right.seen.subList(0, ours.seen.size()));
        assertThat(ours.stored).isEmpty();
      }
    }
  }

  @Test
  void unseenCodeInAFullPoolIsRefusedUnlessItIsDeclaredToSetTheSame() {
    List<String> tenants = List.of("books", "books");
    run(
        "subclass",
        false,
        1,
        "covenant.same-settings=orders",
        shop ->
            assertThat(shop.visit(tenants, 3).stored).containsExactly("books app", "books app"));
    run(
        "subclass",
        false,
        1,
        "covenant.same-settings=stock",
        shop ->
            assertThat(shop.visit(tenants, 3).error)
                .hasStackTraceContaining("OTHER_SETTINGS")
                .hasStackTraceContaining("name orders in covenant.same-settings"));
  }
}
