package covenant.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import covenant.jta.CovenantDataSource;
import covenant.testing.Servers;
import covenant.testing.Tap;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Consumer;
import java.util.regex.Pattern;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.jdbc.autoconfigure.DataSourceAutoConfiguration;
import org.springframework.boot.jdbc.autoconfigure.DataSourceTransactionManagerAutoConfiguration;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionTemplate;

/** With one database, PostgreSQL cannot tell whether the application has the starter. */
class OneDatabaseTest {
  private static final Pattern WORDS =
      Pattern.compile(
          "BEGIN[A-Z ]*|COMMIT|ROLLBACK|SAVEPOINT |RELEASE|SELECT|UPDATE counter SET|SET |SHOW");
  private static final String URL =
      Servers.jdbcUrl("ORDERS_URL") + "&sslmode=disable&preferQueryMode=simple";

  private static ApplicationContextRunner application(String url, boolean hasStarter) {
    var plain =
        new ApplicationContextRunner()
            .withConfiguration(
                AutoConfigurations.of(
                    DataSourceAutoConfiguration.class,
                    DataSourceTransactionManagerAutoConfiguration.class))
            .withPropertyValues(
                "spring.datasource.url=" + url, "spring.datasource.hikari.maximum-pool-size=1");
    return hasStarter
        ? plain
            .withConfiguration(AutoConfigurations.of(CovenantAutoConfiguration.class))
            .withPropertyValues("covenant.mode=local", "covenant.primary=orders")
        : plain;
  }

  private static void inTransaction(
      ApplicationContext beans, Consumer<TransactionTemplate> options, Runnable work) {
    var method = new TransactionTemplate(beans.getBean(PlatformTransactionManager.class));
    options.accept(method);
    method.executeWithoutResult(status -> work.run());
  }

  private static List<String> sent(boolean hasStarter) throws IOException {
    List<String> words = new ArrayList<>();
    try (Tap tap = new Tap(URL.substring("jdbc:".length()))) {
      application(tap.redirect(URL), hasStarter)
          .run(beans -> {
            DataSource pool = beans.getBean(DataSource.class);
            assertThat(pool.isWrapperFor(CovenantDataSource.class)).isEqualTo(hasStarter);
            JdbcTemplate jdbc = new JdbcTemplate(pool);
            Runnable write = () -> jdbc.update("UPDATE counter SET n = n + 1");
            Runnable read = () -> jdbc.queryForList("SELECT n FROM counter");
            jdbc.execute("CREATE TEMP TABLE counter AS SELECT 0 n");
            tap.takeRequests();
            inTransaction(beans, method -> {}, write);
            inTransaction(beans, method -> method.setReadOnly(true), read);
            inTransaction(beans, method -> method.setTimeout(10), write);
            inTransaction(
                beans,
                method -> method.setIsolationLevel(TransactionDefinition.ISOLATION_SERIALIZABLE),
                write);
            inTransaction(
                beans,
                method -> {},
                () -> {
                  write.run();
                  inTransaction(
                      beans,
                      method ->
                          method.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED),
                      write);
                });
            WORDS.matcher(tap.takeRequests()).results().forEach(found -> words.add(found.group()));
          });
    }
    return words;
  }

  @Test
  void itGetsTheSameStatements() throws IOException {
    assertThat(sent(true))
        .startsWith("BEGIN", "UPDATE counter SET", "COMMIT")
        .isEqualTo(sent(false));
  }

  @Test
  void theLibraryStillKnowsHowTheServerReadsStrings() {
    application(URL + "&options=-c%20standard_conforming_strings=off", true)
        .run(beans -> {
          JdbcTemplate jdbc = new JdbcTemplate(beans.getBean(DataSource.class));
          assertThatThrownBy(() ->
                  inTransaction(
                      beans, method -> {}, () -> jdbc.execute("SELECT '\\''; COMMIT; SELECT ''")))
              .hasStackTraceContaining("COMMIT would end the transaction");
        });
  }
}
