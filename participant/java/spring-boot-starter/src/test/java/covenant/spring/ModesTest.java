package covenant.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import covenant.jta.CovenantTransactionManager;
import covenant.testing.Servers;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.boot.jdbc.autoconfigure.DataSourceAutoConfiguration;
import org.springframework.boot.jdbc.autoconfigure.DataSourceTransactionManagerAutoConfiguration;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Primary;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.AbstractDataSource;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.transaction.support.TransactionTemplate;

/** What the start makes of the mode, and of data sources whose kind it does not know. */
class ModesTest {
  private static final String URL = Servers.jdbcUrl("ORDERS_URL");
  private final ApplicationContextRunner bare =
      new ApplicationContextRunner()
          .withConfiguration(
              AutoConfigurations.of(
                  CovenantAutoConfiguration.class,
                  DataSourceAutoConfiguration.class,
                  DataSourceTransactionManagerAutoConfiguration.class))
          .withPropertyValues("covenant.endpoint=" + Servers.endpoint(), "covenant.primary=orders");

  private static void assertAtomic(ApplicationContext context) {
    Servers.table("orders", "spring_item", "(id int)");
    for (int id : List.of(1, 2)) {
      new TransactionTemplate(context.getBean(PlatformTransactionManager.class))
          .executeWithoutResult(status -> {
            assertThat(context.getBean(CovenantTransactionManager.class).getTransaction())
                .isNotNull();
            new JdbcTemplate(context.getBean(DataSource.class))
                .update("INSERT INTO spring_item VALUES (?)", id);
            if (id == 1) {
              status.setRollbackOnly();
            }
          });
    }
    assertThat(Servers.sql("orders", "SELECT id FROM spring_item")).containsExactly("2");
  }

  @ParameterizedTest
  @CsvSource({
    "local, spring.datasource, false",
    "JTA, spring.datasource, true",
    "'', covenant.databases.orders, true",
    "local, covenant.databases.orders, false",
    "jta, covenant.databases.orders, true"
  })
  void thePropertyChoosesTheManager(String mode, String pool, boolean isJta) {
    bare.withPropertyValues("covenant.mode=" + mode, pool + ".url=" + URL)
        .run(context -> {
          assertThat(context.getBean(PlatformTransactionManager.class))
              .isInstanceOf(isJta ? JtaTransactionManager.class : JdbcTransactionManager.class);
          assertAtomic(context);
        });
  }

  @Test
  void anApplicationWithItsOwnPoolMustChoose() {
    bare.withPropertyValues("spring.datasource.url=" + URL)
        .run(context ->
            assertThat(context)
                .getFailure()
                .rootCause()
                .hasMessageContainingAll("covenant.mode=local", "covenant.mode=jta"));
  }

  record NeedsJta(JtaTransactionManager manager) {}

  record NeedsJdbc(JdbcTransactionManager manager) {}

  @ParameterizedTest
  @CsvSource({"local, covenant.mode=jta", "jta, covenant.mode=local", "xa, LOCAL"})
  void theReportOfAFailedStartNamesTheRightMode(String mode, String advice) {
    var application =
        new SpringApplicationBuilder(
                Starter.class, mode.equals("jta") ? NeedsJdbc.class : NeedsJta.class)
            .web(WebApplicationType.NONE)
            .properties(
                "covenant.mode=" + mode,
                "covenant.primary=orders",
                "spring.datasource.url=" + URL,
                "covenant.endpoint=" + Servers.endpoint());
    // Spring Boot resets the loggers before it calls its initializers.
    List<Logged> logs = new ArrayList<>();
    application.initializers(
        context -> logs.add(new Logged("org.springframework.boot.diagnostics")));
    assertThrows(RuntimeException.class, application::run);
    try (Logged logged = logs.get(0)) {
      assertThat(logged.lines()).singleElement().asString().contains("covenant.mode", advice);
    }
  }

  @ImportAutoConfiguration({
    CovenantAutoConfiguration.class,
    DataSourceAutoConfiguration.class,
    DataSourceTransactionManagerAutoConfiguration.class
  })
  static class Starter {}

  static class Sealed extends JdbcTransactionManager {
    private static final long serialVersionUID = 1;

    Sealed(DataSource source) {
      super(source);
    }

    @Override
    protected final void doCommit(DefaultTransactionStatus status) {
      super.doCommit(status);
    }
  }

  @Test
  void aManagerThatTheStarterCannotReachIntoStopsTheStart() {
    bare.withPropertyValues("covenant.mode=local", "spring.datasource.url=" + URL)
        .withBean(Sealed.class)
        .run(context ->
            assertThat(context)
                .getFailure()
                .hasMessageContainingAll("doCommit", "covenant.mode=jta"));
  }

  static class Homemade extends AbstractDataSource {
    private final DataSource pool;

    Homemade(DataSource pool) {
      this.pool = pool;
    }

    @Override
    public Connection getConnection() throws SQLException {
      return pool.getConnection();
    }

    @Override
    public Connection getConnection(String user, String password) throws SQLException {
      return pool.getConnection(user, password);
    }
  }

  @Test
  void anUnknownKindStopsTheStartUntilItIsDeclared() {
    var unknown =
        bare.withBean(
                "homemade", DataSource.class, () -> new Homemade(new DriverManagerDataSource(URL)))
            .withPropertyValues("covenant.mode=local");
    unknown.run(context ->
        assertThat(context)
            .getFailure()
            .hasMessageContainingAll("covenant.pools", "covenant.routers"));
    unknown.withPropertyValues("covenant.pools=homemade").run(ModesTest::assertAtomic);
  }

  static class HomemadeRouter {
    @Bean
    DataSource pool() {
      return new DriverManagerDataSource(URL);
    }

    @Bean
    @Primary
    DataSource router(@Qualifier("pool") DataSource pool) {
      return new Homemade(pool);
    }
  }

  static class Unresolved extends AbstractRoutingDataSource {
    @Override
    public void afterPropertiesSet() {}

    @Override
    protected Object determineCurrentLookupKey() {
      return null;
    }
  }

  @Test
  void aRouterThatIsOutsideNeedsNoPoolsAtTheStart() {
    bare.withBean("later", Unresolved.class)
        .withPropertyValues("covenant.outside=later", "covenant.databases.orders.url=" + URL)
        .run(ModesTest::assertAtomic);
  }

  @Test
  void aDeclaredRouterLeadsToNamedPools() {
    var routed =
        bare.withUserConfiguration(HomemadeRouter.class)
            .withPropertyValues("covenant.mode=local", "covenant.routers=router");
    routed.run(context ->
        assertThat(context).getFailure().hasMessageContaining("name the bean of each pool"));
    routed.withPropertyValues("covenant.beans.orders=pool").run(ModesTest::assertAtomic);
  }
}
