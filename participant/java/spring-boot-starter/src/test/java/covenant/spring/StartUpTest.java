package covenant.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.zaxxer.hikari.HikariDataSource;
import covenant.jta.Block;
import covenant.jta.Covenant;
import covenant.jta.CovenantDataSource;
import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.Routes;
import covenant.spring.core.SpringTransactions;
import covenant.testing.Servers;
import java.io.IOException;
import java.io.PrintWriter;
import java.io.StringWriter;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.jdbc.autoconfigure.DataSourceAutoConfiguration;
import org.springframework.boot.jdbc.autoconfigure.DataSourceTransactionManagerAutoConfiguration;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.Environment;
import org.springframework.core.env.MapPropertySource;
import org.springframework.core.env.StandardEnvironment;
import org.springframework.core.env.SystemEnvironmentPropertySource;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

class StartUpTest {
  private final ApplicationContextRunner bare =
      new ApplicationContextRunner()
          .withConfiguration(
              AutoConfigurations.of(
                  CovenantAutoConfiguration.class,
                  DataSourceAutoConfiguration.class,
                  DataSourceTransactionManagerAutoConfiguration.class))
          .withPropertyValues("covenant.endpoint=" + Servers.endpoint());
  private final ApplicationContextRunner shop =
      bare.withPropertyValues("covenant.databases.orders.url=" + Servers.jdbcUrl("ORDERS_URL"));

  @Test
  void eachDatabaseHasItsBeansAndItsOwnPool() {
    shop.withPropertyValues(
            "covenant.databases.archive.url=" + Servers.jdbcUrl("ORDERS_URL"),
            "covenant.databases.orders.hikari.maximum-pool-size=3",
            "covenant.primary=orders")
        .run(context -> {
          assertThat(context.getBean(PlatformTransactionManager.class))
              .isInstanceOf(SpringTransactions.class);
          assertThat(context).hasBean("archiveDataSource").hasBean("archiveJdbcClient");
          DataSource primary = context.getBean(JdbcTemplate.class).getDataSource();
          assertThat(primary.unwrap(CovenantDataSource.class).name()).isEqualTo("orders");
          assertThat(primary.unwrap(HikariDataSource.class).getMaximumPoolSize()).isEqualTo(3);
        });
  }

  static class OwnPool {
    @Bean
    DataSource orders(Covenant covenant) {
      return covenant.dataSource("orders", new HikariDataSource());
    }
  }

  @Test
  void anApplicationMayBringItsOwnPool() {
    bare.withUserConfiguration(OwnPool.class)
        .withPropertyValues("covenant.keys-in=orders")
        .run(context ->
            assertThat(context.getBean(PlatformTransactionManager.class))
                .isInstanceOf(SpringTransactions.class));
  }

  @ParameterizedTest
  @CsvSource(
      delimiter = '|',
      textBlock =
          """
          covenant.keys-in=ordres | give one of [orders]
          covenant.beans.stock=pool | covenant.mode is not set
          covenant.follow-threads=false | [covenant.follow-threads]; correct or remove
          covenant.databases.orders.user=shop | [covenant.databases.orders.user]; correct or remove
          covenant.connection-settings=shared | covenant.connection-settings
          covenant.timeout=0 | the timeout is
          covenant.databases.stock.url=mysql://127.0.0.1/stock | covenant.databases.stock.url must begin with jdbc:
          covenant.databases.stock.url=jdbc:mysql://127.0.0.1/stock | add the dependency com.mysql:mysql-connector-j
          covenant.databases.orders.hikari.pool-sise=3 | pool-sise
          spring.datasource.url=jdbc:postgresql:orders | set covenant.primary
          """)
  void aWrongPropertySaysWhatToDo(String property, String advice) {
    shop.withPropertyValues(property)
        .run(context -> assertThat(context).getFailure().hasStackTraceContaining(advice));
  }

  @Test
  void everySpellingOfAKnownPropertyIsAcceptedAndSoAreTheCommandsVariables() {
    shop.withPropertyValues(
            "covenant.keysIn=orders",
            "covenant.lock_timeout=3",
            "covenant.mode=",
            "covenant.outside[0]=jms",
            "covenant.databases.orders.hikari.data-source-properties.ApplicationName=shop")
        .withInitializer(context -> {
          var sources = context.getEnvironment().getPropertySources();
          sources.addLast(
              new MapPropertySource(
                  "older",
                  Map.of("covenant.outside[0]", "kafka", "covenant.outside[1]", "rabbit")));
          String name = StandardEnvironment.SYSTEM_ENVIRONMENT_PROPERTY_SOURCE_NAME;
          sources.replace(
              name, new SystemEnvironmentPropertySource(name, Map.of("COVENANT_ACTOR", "cron")));
        })
        .run(context -> assertThat(context).hasNotFailed());
  }

  @Test
  void aPropertyThatWouldHaveNoEffectStopsTheStart() {
    shop.withPropertyValues("covenant.mode=local", "covenant.beans.stock=pool")
        .run(context ->
            assertThat(context).getFailure().hasMessageContaining("covenant.beans.stock is"));
    shop.withPropertyValues(
            "covenant.databases.archive.url=" + Servers.jdbcUrl("ORDERS_URL"),
            "spring.datasource.hikari.schema=red")
        .run(context ->
            assertThat(context).getFailure().hasStackTraceContaining("applies to no pool"));
  }

  @Test
  void transactionsThatWouldNotBeAtomicStopTheStart() {
    bare.withPropertyValues("spring.datasource.url=" + Servers.jdbcUrl("ORDERS_URL"))
        .run(context ->
            assertThat(context).getFailure().hasMessageContaining("Covenant has no database"));
    shop.withBean(
            PlatformTransactionManager.class,
            () -> new JdbcTransactionManager(new HikariDataSource()))
        .run(context ->
            assertThat(context).getFailure().hasMessageContaining("would commit separately"));
  }

  @ParameterizedTest
  @ValueSource(
      strings = {
        "url=jdbc:postgresql://app:sesame@127.0.0.1/orders",
        "url=postgres://app:sesame@127.0.0.1",
        "hikari.pasword=sesame",
        "hikari.maximum-pool-size=sesame"
      })
  void noErrorHasAPassword(String property) {
    shop.withPropertyValues("covenant.databases.orders." + property)
        .run(context -> {
          StringWriter trace = new StringWriter();
          context.getStartupFailure().printStackTrace(new PrintWriter(trace));
          assertThat(trace.toString())
              .contains("covenant.databases.orders")
              .doesNotContain("sesame");
        });
  }

  @Test
  void aTestMayLeaveOutTheDatabase() {
    new ApplicationContextRunner()
        .withConfiguration(AutoConfigurations.of(CovenantAutoConfiguration.class))
        .withPropertyValues(
            "covenant.mode=local", "covenant.primary=orders", "covenant.keys-in=orders")
        .run(context -> assertThat(context).hasNotFailed());
  }

  @Test
  void springsPoolSettingsApplyToThePrimaryDatabase() {
    shop.withPropertyValues("spring.datasource.hikari.maximum-pool-size=2")
        .run(context ->
            assertThat(
                    context
                        .getBean(DataSource.class)
                        .unwrap(HikariDataSource.class)
                        .getMaximumPoolSize())
                .isEqualTo(2));
  }

  @Test
  void anExistingPoolIsNamedOrDeclaredToBeOutside() {
    ApplicationContextRunner two =
        bare.withBean(
                "first", DataSource.class, HikariDataSource::new, bean -> bean.setPrimary(true))
            .withBean("second", DataSource.class, HikariDataSource::new)
            .withPropertyValues("covenant.mode=local", "covenant.primary=orders");
    two.run(context ->
        assertThat(context).getFailure().hasMessageContaining("covenant.beans.NAME=second"));
    two.withPropertyValues("covenant.outside=second")
        .run(context ->
            assertThat(Routes.takesPart(context.getBean("second", DataSource.class))).isFalse());
    two.withPropertyValues("covenant.beans.stock=second")
        .run(context ->
            assertThat(
                    context
                        .getBean("stockJdbcTemplate", JdbcTemplate.class)
                        .getDataSource()
                        .unwrap(CovenantDataSource.class)
                        .name())
                .isEqualTo("stock"));
  }

  @Test
  void aFactoryWhoseChangesNothingWouldWriteStopsTheStart() {
    var factory = new LocalContainerEntityManagerFactoryBean();
    factory.setDataSource(new DriverManagerDataSource(Servers.jdbcUrl("ORDERS_URL")));
    factory.setPackagesToScan(getClass().getPackageName());
    factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
    shop.withBean(LocalContainerEntityManagerFactoryBean.class, () -> factory)
        .run(context ->
            assertThat(context).getFailure().hasMessageContaining("would never be written"));
  }

  static class OwnManager {
    @Bean
    JtaTransactionManager own(CovenantTransactionManager transactions, Environment environment) {
      return environment.containsProperty("subclass")
          ? new JtaTransactionManager(transactions, transactions) {
            private static final long serialVersionUID = 1;
          }
          : new JtaTransactionManager(transactions, transactions);
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"plain=true", "subclass=true"})
  void anOwnJtaManagerWorks(String kind) {
    Servers.table("orders", "spring_item", "(id int)");
    shop.withUserConfiguration(OwnManager.class)
        .withPropertyValues(kind)
        .run(context -> {
          JdbcTemplate jdbc = context.getBean(JdbcTemplate.class);
          var method = new TransactionTemplate(context.getBean(PlatformTransactionManager.class));
          method.setPropagationBehavior(TransactionDefinition.PROPAGATION_NOT_SUPPORTED);
          Block<Integer, RuntimeException> failing =
              transaction ->
                  jdbc.update("INSERT INTO spring_item VALUES (1)") + jdbc.update("wrong");
          method.executeWithoutResult(status -> {
            jdbc.execute("SELECT 1");
            assertThrows(
                DataAccessException.class,
                () -> context.getBean(Covenant.class).run(null, failing));
          });
        });
    assertThat(Servers.sql("orders", "SELECT id FROM spring_item")).isEmpty();
  }

  @Test
  void editorsGetThePropertiesDescribed() throws IOException {
    assertThat(
            Files.readString(Path.of("target/classes/META-INF/spring-configuration-metadata.json")))
        .contains("covenant.keys-in", "The database that stores the keys.");
  }
}
