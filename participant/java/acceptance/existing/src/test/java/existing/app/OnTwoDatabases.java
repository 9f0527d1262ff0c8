package existing.app;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import covenant.jta.Covenant;
import covenant.jta.UnknownOutcomeException;
import covenant.spring.WithCoordinator;
import covenant.testing.Servers;
import jakarta.transaction.HeuristicMixedException;
import java.util.List;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.ApplicationContext;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** The one context that the tests of the application share. */
@SpringBootTest(
    classes = Application.class,
    properties = {
      "covenant.primary=orders",
      "spring.datasource.hikari.maximum-pool-size=4",
      "spring.transaction.default-timeout=120",
      "spring.sql.init.mode=always",
      "spring.sql.init.schema-locations=classpath:orders.sql",
      "spring.data.jpa.repositories.enabled=false",
      "spring.data.jdbc.repositories.enabled=true",
      "spring.artemis.mode=embedded",
      "spring.artemis.embedded.queues=sales,receipts"
    })
@WithCoordinator
abstract class OnTwoDatabases {
  /** The application's own error. */
  static final class Declined extends RuntimeException {
    private static final long serialVersionUID = 1;
  }

  @Autowired ApplicationContext context;
  @Autowired Covenant covenant;
  @Autowired Ways ways;
  @Autowired PlatformTransactionManager spring;

  @DynamicPropertySource
  static void servers(DynamicPropertyRegistry properties) {
    properties.add("spring.datasource.url", () -> Servers.jdbcUrl("ORDERS_URL"));
    properties.add("covenant.databases.stock.url", () -> Servers.jdbcUrl("STOCK_URL"));
  }

  @BeforeEach
  void empty() {
    Servers.sql("orders", "DELETE FROM entry");
    Servers.sql("stock", "DELETE FROM entry");
  }

  @AfterEach
  void nothingIsLeft() {
    assertThat(TransactionSynchronizationManager.getResourceMap()).isEmpty();
    assertThat(TransactionSynchronizationManager.isSynchronizationActive()).isFalse();
    assertThat(TransactionSynchronizationManager.isActualTransactionActive()).isFalse();
    Servers.awaitNothingPrepared();
  }

  /** The committed rows of both databases. */
  static List<Long> rows() {
    return Stream.of("orders", "stock")
        .flatMap(database -> Servers.sql(database, "SELECT id FROM entry").stream())
        .map(Long::valueOf)
        .sorted()
        .toList();
  }

  void inMethod(Runnable work) {
    inMethod(Propagation.REQUIRED, work);
  }

  void inMethod(Propagation propagation, Runnable work) {
    TransactionTemplate method = new TransactionTemplate(spring);
    method.setPropagationBehavior(propagation.value());
    method.executeWithoutResult(status -> work.run());
  }

  void inRun(Runnable work) {
    try {
      covenant.run(
          null,
          transaction -> {
            work.run();
            return null;
          });
    } catch (UnknownOutcomeException | HeuristicMixedException e) {
      throw new AssertionError(e);
    }
  }

  /** Runs the work twice in transactions, of which only the second one commits. */
  static void failThenCommit(Consumer<Runnable> transaction, Runnable work, Long... expected) {
    assertThrows(
        Declined.class,
        () ->
            transaction.accept(() -> {
              work.run();
              throw new Declined();
            }));
    assertThat(rows()).isEmpty();
    transaction.accept(work);
    assertThat(rows()).containsExactly(expected);
  }
}
