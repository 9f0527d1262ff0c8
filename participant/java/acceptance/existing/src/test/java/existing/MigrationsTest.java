package existing;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import covenant.spring.CovenantAutoConfiguration;
import covenant.testing.Servers;
import java.util.List;
import javax.sql.DataSource;
import liquibase.integration.spring.SpringLiquibase;
import org.flywaydb.core.Flyway;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.core.io.FileSystemResource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.init.ResourceDatabasePopulator;

/** Migration tools on a new database of MariaDB or MySQL, which has only the agent's tables. */
class MigrationsTest {
  private final DataSource database =
      new DriverManagerDataSource(Servers.jdbcUrl("OTHER_STOCK_URL"));
  private final JdbcTemplate jdbc = new JdbcTemplate(database);
  private final ApplicationContextRunner application =
      new ApplicationContextRunner()
          .withConfiguration(AutoConfigurations.of(CovenantAutoConfiguration.class))
          .withPropertyValues("covenant.databases.stock.url=" + Servers.jdbcUrl("OTHER_STOCK_URL"));

  @BeforeEach
  void addTheAgentsTables() {
    dropAll();
    new ResourceDatabasePopulator(new FileSystemResource("../../../../database/sql/mysql.sql"))
        .execute(database);
  }

  @AfterEach
  void dropAll() {
    tables().forEach(table -> jdbc.execute("DROP TABLE " + table));
  }

  private List<String> tables() {
    return jdbc.queryForList("SHOW TABLES", String.class);
  }

  private ApplicationContextRunner withFlyway(boolean baselines) {
    return application.withBean(
        Flyway.class,
        () ->
            Flyway.configure()
                .dataSource(database)
                .locations("flyway")
                .baselineOnMigrate(baselines)
                .cleanDisabled(false)
                .load(),
        definition -> definition.setInitMethodName("migrate"));
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void flywayRunsTheFirstMigrationAndDoesNotClean(boolean baselines) {
    withFlyway(baselines)
        .run(context -> {
          Flyway flyway = context.getBean(Flyway.class);
          assertThat(flyway.migrate().migrationsExecuted).isZero();
          assertThatThrownBy(flyway::clean)
              .hasMessageContaining("would drop the tables of Covenant's agent");
        });
    assertThat(tables()).contains("migrated", "covenant_key");
  }

  @Test
  void flywayStillRefusesASchemaWithOtherTables() {
    jdbc.execute("CREATE TABLE covenant_of_the_application (id int)");
    withFlyway(false)
        .run(context ->
            assertThat(context).getFailure().hasStackTraceContaining("non-empty schema"));
    assertThat(tables()).doesNotContain("migrated", "flyway_schema_history");
  }

  private ApplicationContextRunner withLiquibase(boolean dropsFirst) {
    SpringLiquibase liquibase = new SpringLiquibase();
    liquibase.setDataSource(database);
    liquibase.setChangeLog("classpath:liquibase/changes.sql");
    liquibase.setAnalyticsEnabled(false);
    liquibase.setDropFirst(dropsFirst);
    return application.withBean(SpringLiquibase.class, () -> liquibase);
  }

  @Test
  void liquibaseMigratesAndDoesNotDropFirst() {
    withLiquibase(false).run(context -> assertThat(context).hasNotFailed());
    withLiquibase(true)
        .run(context ->
            assertThat(context).getFailure().hasStackTraceContaining("would drop the tables"));
    assertThat(tables()).contains("migrated", "covenant_key");
  }
}
