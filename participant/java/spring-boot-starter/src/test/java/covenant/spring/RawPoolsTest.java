package covenant.spring;

import static org.assertj.core.api.Assertions.assertThat;

import covenant.jta.Covenant;
import covenant.testing.Servers;
import java.util.List;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** An application that adopts no pool may keep a raw one, and is warned once. */
class RawPoolsTest {
  private enum Way {
    COMMIT,
    ROLLBACK,
    RUN,
    METHOD_IN_RUN
  }

  private final Logged logged = new Logged();
  private final ApplicationContextRunner shop =
      new ApplicationContextRunner()
          .withConfiguration(AutoConfigurations.of(CovenantAutoConfiguration.class))
          .withPropertyValues("covenant.databases.orders.url=" + Servers.jdbcUrl("ORDERS_URL"));

  @AfterEach
  void close() {
    logged.close();
  }

  private static DataSource raw() {
    return new DriverManagerDataSource(Servers.jdbcUrl("ORDERS_URL"));
  }

  private static void use(ApplicationContext context, DataSource pool, Way way) throws Exception {
    var method = new TransactionTemplate(context.getBean(PlatformTransactionManager.class));
    var jdbc = new JdbcTemplate(pool);
    Covenant covenant = context.getBean(Covenant.class);
    switch (way) {
      case COMMIT -> method.execute(status -> jdbc.queryForList("SELECT 1"));
      case ROLLBACK ->
          method.executeWithoutResult(status -> {
            jdbc.queryForList("SELECT 1");
            status.setRollbackOnly();
          });
      case RUN -> covenant.run(null, tx -> jdbc.queryForList("SELECT 1"));
      default -> covenant.run(null, tx -> method.execute(status -> jdbc.queryForList("SELECT 1")));
    }
  }

  @Test
  void anUnnamedBeanGetsOneWarningUnlessItIsAllowed() {
    for (String outside : List.of("raw", "jms")) {
      shop.withBean("raw", DataSource.class, RawPoolsTest::raw)
          .withPropertyValues("covenant.outside=" + outside)
          .run(context -> use(context, context.getBean("raw", DataSource.class), Way.COMMIT));
    }
    assertThat(logged.lines())
        .singleElement()
        .asString()
        .contains("WARN", "covenant.beans.NAME=raw", "covenant.outside=raw");
  }

  @Test
  void anyOtherPoolGetsOneWarningWhenATransactionUsesIt() {
    shop.run(context -> {
      for (Way way : Way.values()) {
        DataSource pool = raw();
        new JdbcTemplate(pool).execute("SELECT 1");
        use(context, context.getBean(DataSource.class), way);
        assertThat(logged.lines()).hasSize(way.ordinal());
        use(context, pool, way);
        use(context, pool, way);
        assertThat(logged.lines()).as(way.name()).hasSize(way.ordinal() + 1);
      }
    });
    assertThat(logged.lines()).allMatch(line -> line.contains("Covenant.dataSource"));
  }
}
