package desk;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import covenant.testing.Servers;
import jakarta.persistence.EntityManager;
import jakarta.persistence.PersistenceContext;
import java.io.IOException;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.event.EventListener;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.test.annotation.DirtiesContext;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionTemplate;

/** The one set of tests for a queue and a database. Each manager's module runs it unchanged. */
@SpringBootTest(
    classes = {Desk.class, DeskTests.Listener.class},
    properties = "spring.config.name=desk")
@DirtiesContext
@Timeout(300)
public abstract class DeskTests {
  static Artemis broker;

  @Autowired Listener listener;
  @Autowired JmsTemplate jms;
  @Autowired JdbcTemplate jdbc;
  @Autowired PlatformTransactionManager manager;
  @PersistenceContext EntityManager entities;

  /** Runs a test's code inside the listener's transaction. */
  static class Listener {
    volatile Consumer<String> then = question -> {};

    @EventListener
    void on(Desk.Asked asked) {
      then.accept(asked.question());
    }
  }

  @DynamicPropertySource
  static void servers(DynamicPropertyRegistry properties) throws IOException {
    createTable();
    broker = new Artemis();
    properties.add("spring.artemis.broker-url", broker::url);
    properties.add("orders-jdbc-url", () -> Servers.jdbcUrl("ORDERS_URL"));
    properties.add("stock-jdbc-url", () -> Servers.jdbcUrl("STOCK_URL"));
  }

  /** It has no key, so that a second row would show. The constraint fails only a commit. */
  static void createTable() {
    Servers.table(
        "orders", "question", "(text text, once int UNIQUE DEFERRABLE INITIALLY DEFERRED)");
  }

  @AfterAll
  static void stopBroker() {
    broker.close();
  }

  @BeforeEach
  void forget() {
    listener.then = question -> {};
    Servers.sql("orders", "DELETE FROM question");
    broker.empty("answers");
  }

  @AfterEach
  void nothingIsLeft() {
    Servers.await("nothing is prepared in the broker", () -> broker.prepared().isEmpty());
    assertEquals(List.of(), broker.browse("questions"));
  }

  static List<String> rows() {
    return Servers.sql("orders", "SELECT text FROM question").stream().sorted().toList();
  }

  static List<String> numbered(int from, int count) {
    return IntStream.range(from, from + count).mapToObj("%06d"::formatted).toList();
  }

  static void assertAnswered(List<String> questions) {
    Servers.await(
        "all are answered",
        () -> Math.min(rows().size(), broker.browse("answers").size()) >= questions.size());
    assertEquals(List.of(questions, questions), List.of(rows(), broker.browse("answers")));
  }

  void inTransaction(int propagation, Runnable work) {
    TransactionTemplate template = new TransactionTemplate(manager);
    template.setPropagationBehavior(propagation);
    template.executeWithoutResult(status -> work.run());
  }

  void inTransaction(Runnable work) {
    inTransaction(TransactionDefinition.PROPAGATION_REQUIRED, work);
  }

  @Test
  void aMessageComesBackUntilItsRowAndItsAnswerCommit() {
    AtomicInteger deliveries = new AtomicInteger();
    listener.then =
        question -> {
          int delivery = deliveries.incrementAndGet();
          if (delivery < 3) {
            jms.convertAndSend("answers", "a wrong answer");
          }
          if (delivery == 1) {
            throw new IllegalStateException("the application's own error");
          } else if (delivery == 2) {
            jdbc.update("INSERT INTO question VALUES ('fails at the commit', 1), ('with this', 1)");
          }
        };
    jms.convertAndSend("questions", "pen");
    assertAnswered(List.of("pen"));
    assertEquals(3, deliveries.get());
  }

  @Test
  void theEntitiesOfAListenerAreWrittenWithItsAnswer() {
    listener.then =
        question -> {
          entities.persist(new Question("ink"));
          jms.convertAndSend("answers", "ink");
        };
    jms.convertAndSend("questions", "pen");
    assertAnswered(List.of("ink", "pen"));
  }

  @Test
  void aTemplateSendsWithTheCommitAndAtOnceOutsideATransaction() {
    inTransaction(() -> {
      jms.convertAndSend("answers", "kept");
      entities.persist(new Question("kept"));
      assertEquals(List.of(), broker.browse("answers"));
    });
    assertAnswered(List.of("kept"));
    Runnable failing =
        () -> {
          jms.convertAndSend("answers", "undone");
          assertEquals("kept", jms.receiveAndConvert("answers"));
          inTransaction(
              TransactionDefinition.PROPAGATION_REQUIRES_NEW,
              () -> jms.convertAndSend("answers", "new"));
          inTransaction(
              TransactionDefinition.PROPAGATION_NOT_SUPPORTED,
              () -> jms.convertAndSend("answers", "outside"));
          throw new IllegalStateException("the application's own error");
        };
    assertThrows(IllegalStateException.class, () -> inTransaction(failing));
    Servers.await("the received one is back", () -> broker.browse("answers").size() >= 3);
    assertEquals(List.of("kept", "new", "outside"), broker.browse("answers"));
  }

  /** With the variable MESSAGES, this measures the rate. The first half warms the JVMs up. */
  @Test
  void manyMessagesAreEachAnsweredOnce() throws InterruptedException {
    int count = Integer.parseInt(System.getenv().getOrDefault("MESSAGES", "100"));
    CountDownLatch warm = new CountDownLatch(count / 2);
    CountDownLatch done = new CountDownLatch(count);
    listener.then =
        question -> {
          warm.countDown();
          done.countDown();
        };
    broker.send("questions", numbered(0, count));
    warm.await();
    long began = System.nanoTime();
    long left = done.getCount();
    done.await();
    double rate = left * 1e9 / (System.nanoTime() - began);
    assertAnswered(numbered(0, count));
    System.out.printf("%s: %.0f messages/s%n", getClass().getSimpleName(), rate);
  }
}
