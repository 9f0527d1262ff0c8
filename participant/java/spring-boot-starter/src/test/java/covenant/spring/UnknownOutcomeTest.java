package covenant.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import covenant.jta.Effect;
import covenant.jta.Errors;
import covenant.testing.Servers;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.boot.transaction.autoconfigure.TransactionManagerCustomizationAutoConfiguration;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionSystemException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

class UnknownOutcomeTest {
  private final List<Integer> heard = new ArrayList<>();

  private void loseTheConnection(JdbcTemplate jdbc) {
    TransactionSynchronizationManager.registerSynchronization(
        new TransactionSynchronization() {
          @Override
          public void afterCompletion(int status) {
            heard.add(status);
          }
        });
    int own = jdbc.queryForObject("SELECT pg_backend_pid()", Integer.class);
    Servers.sql("orders", "SELECT pg_terminate_backend(" + own + ", 10000)");
  }

  @Test
  void noListenerTakesItForARollback() {
    new ApplicationContextRunner()
        .withConfiguration(
            AutoConfigurations.of(
                CovenantAutoConfiguration.class,
                TransactionManagerCustomizationAutoConfiguration.class))
        .withPropertyValues(
            "covenant.databases.orders.url=" + Servers.jdbcUrl("ORDERS_URL"),
            "spring.transaction.rollback-on-commit-failure=true")
        .run(context -> {
          var method = new TransactionTemplate(context.getBean(PlatformTransactionManager.class));
          JdbcTemplate jdbc = context.getBean(JdbcTemplate.class);
          var error =
              assertThrows(
                  TransactionSystemException.class,
                  () -> method.executeWithoutResult(status -> loseTheConnection(jdbc)));
          assertThat(Errors.effect(error)).isEqualTo(Effect.UNKNOWN);
        });
    assertThat(heard).containsExactly(TransactionSynchronization.STATUS_UNKNOWN);
  }
}
