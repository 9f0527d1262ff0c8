package covenant.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import covenant.jta.Covenant;
import covenant.jta.Errors;
import covenant.testing.Servers;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import javax.sql.DataSource;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.jdbc.autoconfigure.DataSourceTransactionManagerAutoConfiguration;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.AbstractDataSource;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionCallback;
import org.springframework.transaction.support.TransactionTemplate;

/** A pool that does not take part is refused, unless the application allows it. */
class RawPoolsTest {
  private enum Way {
    COMMIT,
    RUN,
    METHOD_IN_RUN
  }

  private final ApplicationContextRunner shop =
      new ApplicationContextRunner()
          .withConfiguration(AutoConfigurations.of(CovenantAutoConfiguration.class))
          .withPropertyValues("covenant.databases.orders.url=" + Servers.jdbcUrl("ORDERS_URL"));

  private static DataSource raw() {
    return new DriverManagerDataSource(Servers.jdbcUrl("ORDERS_URL"));
  }

  private static void use(ApplicationContext context, DataSource pool, Way way) throws Exception {
    var method = new TransactionTemplate(context.getBean(PlatformTransactionManager.class));
    TransactionCallback<Integer> work =
        status -> {
          new JdbcTemplate(pool).execute("SELECT 1");
          return context
              .getBean("ordersJdbcTemplate", JdbcTemplate.class)
              .update("INSERT INTO spring_item VALUES (1)");
        };
    Covenant covenant = context.getBean(Covenant.class);
    switch (way) {
      case COMMIT -> method.execute(work);
      case RUN -> covenant.run(null, tx -> work.doInTransaction(null));
      default -> covenant.run(null, tx -> method.execute(work));
    }
  }

  private static List<String> items() {
    return Servers.sql("orders", "SELECT id FROM spring_item");
  }

  @BeforeEach
  void empty() {
    Servers.table("orders", "spring_item", "(id int)");
  }

  @Test
  void anUnnamedBeanStopsTheStartUnlessItIsAllowed() {
    var withRaw = shop.withBean("raw", DataSource.class, RawPoolsTest::raw);
    withRaw.run(context ->
        assertThat(context)
            .getFailure()
            .hasMessageContainingAll("covenant.beans.NAME=raw", "covenant.outside=raw"));
    withRaw
        .withPropertyValues("covenant.outside=raw")
        .run(context -> {
          DataSource allowed = context.getBean("raw", DataSource.class);
          use(context, allowed, Way.COMMIT);
          use(context, new LazyConnectionDataSourceProxy(allowed), Way.RUN);
        });
    assertThat(items()).hasSize(2);
  }

  @ParameterizedTest
  @ValueSource(strings = {"jta", "local"})
  void anyOtherPoolFailsEachTransactionThatUsesIt(String mode) {
    DataSource pool = raw();
    inMode(mode)
        .run(context -> {
          new JdbcTemplate(pool).execute("SELECT 1");
          for (Way way : Way.values()) {
            Exception error = assertThrows(Exception.class, () -> use(context, pool, way));
            assertThat(error).as(way.name()).hasStackTraceContaining("covenant.outside");
            assertThat(Errors.reason(error) + " " + Errors.effect(error))
                .isEqualTo("NOT_JOINED partial");
          }
        });
    assertThat(items()).isEmpty();
  }

  @Test
  void theBeanThatCovenantWasGivenFailsATransactionThatUsesItDirectly() {
    DataSource pool = raw();
    shop.withBean("raw", DataSource.class, () -> pool)
        .withUserConfiguration(Wrapping.class)
        .run(context -> {
          Exception error = assertThrows(Exception.class, () -> use(context, pool, Way.COMMIT));
          assertThat(error).hasStackTraceContaining("NOT_JOINED");
        });
    assertThat(items()).isEmpty();
  }

  @ParameterizedTest
  @ValueSource(strings = {"jta", "local"})
  void anAdapterThatHandsOnOurConnectionsJoins(String mode) {
    inMode(mode)
        .run(context -> {
          DataSource orders = context.getBean(Covenant.class).dataSource("orders");
          var adapter =
              new AbstractDataSource() {
                @Override
                public Connection getConnection() throws SQLException {
                  return orders.getConnection();
                }

                @Override
                public Connection getConnection(String user, String password) throws SQLException {
                  return orders.getConnection(user, password);
                }
              };
          for (Way way : Way.values()) {
            use(context, adapter, way);
          }
        });
    assertThat(items()).hasSize(3);
  }

  static class Wrapping {
    @Bean
    DataSource wrapped(Covenant covenant, @Qualifier("raw") DataSource raw) {
      return covenant.dataSource("other", raw);
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"jta", "local"})
  void aPoolWithATransactionOfItsOwnIsOutside(String mode) {
    DataSource pool = raw();
    var own = new TransactionTemplate(new JdbcTransactionManager(pool));
    inMode(mode)
        .run(context -> {
          var ours = new TransactionTemplate(context.getBean(PlatformTransactionManager.class));
          var orders = context.getBean("ordersJdbcTemplate", JdbcTemplate.class);
          String insert = "INSERT INTO spring_item VALUES (1)";
          own.execute(status -> ours.execute(inner -> orders.update(insert)));
          ours.execute(status -> own.execute(inner -> new JdbcTemplate(pool).update(insert)));
        });
    assertThat(items()).hasSize(2);
  }

  private ApplicationContextRunner inMode(String mode) {
    return shop.withPropertyValues("covenant.mode=" + mode)
        .withConfiguration(
            AutoConfigurations.of(DataSourceTransactionManagerAutoConfiguration.class));
  }
}
