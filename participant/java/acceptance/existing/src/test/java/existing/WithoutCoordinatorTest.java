package existing;

import static org.assertj.core.api.Assertions.assertThat;

import covenant.jta.Covenant;
import covenant.jta.TestMode;
import covenant.spring.CovenantAutoConfiguration;
import covenant.testing.Servers;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.test.util.ReflectionTestUtils;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** The coordinator here is a socket that never answers. */
class WithoutCoordinatorTest {
  @Test
  void outsideSpringsTestsThereIsNoTestModeAndTheApplicationStaysInService() throws IOException {
    try (ServerSocket silent = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"))) {
      new ApplicationContextRunner()
          .withConfiguration(AutoConfigurations.of(CovenantAutoConfiguration.class))
          .withPropertyValues(
              "covenant.endpoint=http://127.0.0.1:" + silent.getLocalPort(),
              "covenant.databases.orders.url=" + Servers.jdbcUrl("ORDERS_URL"))
          .run(context -> {
            assertThat(context).doesNotHaveBean(TestMode.class);
            assertThat(context.getBean(Covenant.class).isInTestMode()).isFalse();
            Object health =
                ReflectionTestUtils.invokeMethod(
                    context.getBean("covenantHealthIndicator"), "health");
            assertThat(health).asString().startsWith("DEGRADED {orders=");
            new TransactionTemplate(context.getBean(PlatformTransactionManager.class))
                .executeWithoutResult(
                    status -> context.getBean(JdbcTemplate.class).execute("SELECT 1"));
          });
    }
  }
}
