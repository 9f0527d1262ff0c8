package desk;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.springframework.transaction.TransactionDefinition.PROPAGATION_NOT_SUPPORTED;

import covenant.jta.Covenant;
import covenant.jta.Errors;
import covenant.spring.WithCoordinator;
import covenant.testing.Servers;
import covenant.testing.Tap;
import io.micrometer.core.instrument.binder.MeterBinder;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import jakarta.jms.Connection;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSContext;
import jakarta.jms.JMSException;
import jakarta.jms.JMSRuntimeException;
import jakarta.jms.Session;
import jakarta.jms.Topic;
import java.io.IOException;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;
import org.springframework.transaction.support.TransactionTemplate;

/** The shared tests with Spring Boot's own pool, and what only Covenant promises. */
@WithCoordinator
class DeskOnCovenantTest extends DeskTests {
  private static Tap toCoordinator;

  @Autowired Covenant covenant;
  @Autowired ConnectionFactory connections;

  @DynamicPropertySource
  static void coordinator(DynamicPropertyRegistry properties) throws IOException {
    String endpoint = Servers.endpoint();
    toCoordinator = new Tap(endpoint);
    // A measurement must not pay for the proxy.
    boolean isMeasured = System.getenv("MESSAGES") != null;
    properties.add(
        "covenant.endpoint", () -> isMeasured ? endpoint : toCoordinator.redirect(endpoint));
  }

  @Test
  void anIdleListenerMakesNoCallToTheCoordinator() {
    AtomicInteger polls = new AtomicInteger();
    covenant.observe((outcome, reason, isGlobal, duration) -> polls.incrementAndGet());
    // A request has the resource's name, and a scan has an empty message after that.
    String scan = "broker\u0012\u0000";
    Servers.await("a scan has come", () -> toCoordinator.takeRequests().contains(scan));
    int before = polls.get();
    Servers.await("the answer would be outdated", () -> polls.get() >= before + 4 * 7);
    String others = toCoordinator.takeRequests().replace(scan, "");
    assertFalse(others.contains("broker") || others.contains("orders"), others);
  }

  @Test
  void aSessionStaysWithTheTransactionInWhichItWasOpenedOrWithNone() throws JMSException {
    try (Connection connection = connections.createConnection();
        Session local = connection.createSession(Session.SESSION_TRANSACTED);
        JMSContext early = connections.createContext()) {
      var answers = local.createQueue("answers");
      local.createProducer(answers).send(local.createTextMessage("undone"));
      local.rollback();
      Runnable late = () -> early.createProducer().send(answers, "refused");
      assertEquals(
          "CANNOT_JOIN",
          Errors.reason(assertThrows(RuntimeException.class, () -> inTransaction(late))));
      inTransaction(() -> {
        try (JMSContext joined = connections.createContext()) {
          Runnable send = () -> joined.createProducer().send(answers, "joined");
          send.run();
          assertThrows(
              JMSRuntimeException.class, () -> inTransaction(PROPAGATION_NOT_SUPPORTED, send));
        }
        assertEquals(List.of(), broker.browse("answers"));
        jdbc.update("INSERT INTO question VALUES ('joined')");
      });
    }
    assertAnswered(List.of("joined"));
  }

  @Test
  void aTransactedTemplateJoinsWithoutAnErrorAfterTheCommit(
      @Autowired MeterBinder covenantCallbackMetrics) {
    var registry = new SimpleMeterRegistry();
    covenantCallbackMetrics.bindTo(registry);
    double before = registry.get("covenant.callbacks.failed").functionCounter().count();
    JmsTemplate transacted = new JmsTemplate(connections);
    transacted.setSessionTransacted(true);
    inTransaction(() -> {
      transacted.convertAndSend("answers", "pen");
      jdbc.update("INSERT INTO question VALUES ('pen')");
    });
    assertAnswered(List.of("pen"));
    assertEquals(before, registry.get("covenant.callbacks.failed").functionCounter().count());
  }

  @Test
  void aDurableSubscriberWithAClientIdJoinsBesideTheListenersConnection() throws JMSException {
    try (Connection connection = connections.createConnection()) {
      connection.setClientID("reader");
      connection.start();
      Session outside = connection.createSession();
      Topic news = outside.createTopic("news");
      outside.createDurableConsumer(news, "all").close();
      jms.convertAndSend(news, "pen");
      for (boolean commits : List.of(false, true)) {
        new TransactionTemplate(manager)
            .executeWithoutResult(status -> {
              assertEquals(
                  "pen",
                  assertDoesNotThrow(() ->
                      connection
                          .createSession()
                          .createDurableConsumer(news, "all")
                          .receive(30_000)
                          .getBody(String.class)));
              if (!commits) {
                status.setRollbackOnly();
              }
            });
      }
      assertNull(outside.createDurableConsumer(news, "all").receiveNoWait());
    }
  }

  @Test
  void aChildCanAbortOnlyIfItHasSentNothing() throws Exception {
    covenant.run(
        null,
        transaction -> {
          jms.convertAndSend("answers", "pen");
          transaction.beginNested("sends nothing").close();
          return jdbc.update("INSERT INTO question VALUES ('pen')");
        });
    Exception failed =
        assertThrows(
            RuntimeException.class,
            () ->
                covenant.run(
                    null,
                    transaction -> {
                      jms.convertAndSend("answers", "the parent's");
                      var child = transaction.beginNested("sends");
                      jms.convertAndSend("answers", "the child's");
                      child.close();
                      return null;
                    }));
    assertTrue(failed.getMessage().contains("cannot be undone alone"), failed::toString);
    assertAnswered(List.of("pen"));
  }
}
