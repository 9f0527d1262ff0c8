package existing.app;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import covenant.testing.Servers;
import existing.app.Ways.Way;
import jakarta.jms.Connection;
import jakarta.jms.JMSContext;
import jakarta.jms.JMSException;
import jakarta.jms.MessageListener;
import jakarta.jms.MessageProducer;
import jakarta.jms.Session;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.jms.config.DefaultJmsListenerContainerFactory;
import org.springframework.jms.config.SimpleJmsListenerEndpoint;
import org.springframework.jms.connection.CachingConnectionFactory;
import org.springframework.jms.core.JmsMessagingTemplate;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.jms.listener.DefaultMessageListenerContainer;
import org.springframework.jms.listener.adapter.MessageListenerAdapter;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

class JmsTest extends OnTwoDatabases {
  @Autowired JmsTemplate jms;
  @Autowired CachingConnectionFactory connections;
  @Autowired Listeners listeners;
  private final List<DefaultMessageListenerContainer> containers = new CopyOnWriteArrayList<>();
  private final List<Throwable> listenerErrors = new CopyOnWriteArrayList<>();

  private int waitingIn(String queue) {
    return jms.browse(
        queue,
        (session, browser) -> {
          int count = 0;
          for (var all = browser.getEnumeration(); all.hasMoreElements(); all.nextElement()) {
            count++;
          }
          return count;
        });
  }

  /** The first delivery fails in the listener, and the second one at the commit. */
  private void deliverThreeTimes(String queue, Consumer<Consumer<String>> listen) {
    AtomicInteger deliveries = new AtomicInteger();
    listen.accept(message ->
        inMethod(() -> {
          int delivery = deliveries.incrementAndGet();
          ways.add(Way.SECOND_JDBC_TEMPLATE, delivery);
          if (delivery == 1) {
            throw new Declined();
          } else if (delivery == 2) {
            ways.orders.update("INSERT INTO entry VALUES (8, 'same'), (9, 'same')");
          }
        }));
    jms.convertAndSend(queue, "pen");
    Servers.await("the message is handled", () -> !rows().isEmpty() && waitingIn(queue) == 0);
    assertThat(rows()).containsExactly(3L);
  }

  @Test
  void aListenerLosesNothing() {
    deliverThreeTimes("sales", listeners::expect);
  }

  /**
   * Starts a container of the application's own factory, which has the manager unless that is null.
   */
  private void listen(String queue, PlatformTransactionManager manager, MessageListener listener) {
    var factory = new DefaultJmsListenerContainerFactory();
    factory.setConnectionFactory(connections);
    if (manager == null) {
      factory.setSessionTransacted(true);
    } else {
      factory.setTransactionManager(manager);
    }
    factory.setCacheLevelName("CACHE_CONSUMER");
    factory.setReceiveTimeout(50L);
    factory.setErrorHandler(listenerErrors::add);
    context.getAutowireCapableBeanFactory().initializeBean(factory, "ownFactory");
    var endpoint = new SimpleJmsListenerEndpoint();
    endpoint.setDestination(queue);
    endpoint.setMessageListener(listener);
    DefaultMessageListenerContainer container = factory.createListenerContainer(endpoint);
    container.afterPropertiesSet();
    container.start();
    containers.add(container);
  }

  @AfterEach
  void stopListening() {
    containers.forEach(DefaultMessageListenerContainer::shutdown);
  }

  @Test
  void aContainerWithTheTransactionManagerLosesNothing() {
    deliverThreeTimes("own", listener -> listen("own", spring, message -> listener.accept("")));
  }

  @Test
  void aFailureAfterTheCommitDoesNotBringTheMessageBack() {
    AtomicInteger deliveries = new AtomicInteger();
    TransactionSynchronization failing =
        new TransactionSynchronization() {
          @Override
          public int getOrder() {
            return HIGHEST_PRECEDENCE;
          }

          @Override
          public void afterCommit() {
            throw new Declined();
          }
        };
    Runnable work =
        () -> {
          ways.add(Way.SECOND_JDBC_TEMPLATE, deliveries.incrementAndGet());
          TransactionSynchronizationManager.registerSynchronization(failing);
        };
    listen("late", spring, message -> inMethod(work));
    jms.convertAndSend("late", "pen");
    Servers.await("the message is handled", () -> !rows().isEmpty());
    stopListening();
    assertThat(waitingIn("late")).isZero();
    assertThat(rows()).containsExactly(1L);
  }

  /** The adapter sends the result as a reply, as it does for a method with {@code @SendTo}. */
  private MessageListener replying(Runnable work) {
    var adapter =
        new MessageListenerAdapter() {
          @Override
          protected Object invokeListenerMethod(String name, Object[] arguments) {
            inMethod(work);
            return "done";
          }
        };
    adapter.setDefaultResponseQueueName("replies");
    return adapter;
  }

  @Test
  void aRefusedReplyLosesNothingAndItsCureWorks() {
    Runnable work = () -> ways.add(Way.SECOND_JDBC_TEMPLATE, 1);
    // It stops after one delivery, because the broker gives a message up after ten.
    Runnable once =
        () -> {
          containers.get(0).stop();
          work.run();
        };
    listen("asking", spring, replying(once));
    jms.convertAndSend("asking", "pen");
    Servers.await("the reply is refused", () -> !listenerErrors.isEmpty());
    stopListening();
    assertThat(listenerErrors.get(0)).hasStackTraceContaining("take the transaction manager off");
    assertThat(rows()).isEmpty();
    assertThat(waitingIn("replies")).isZero();
    listen("asking", null, replying(work));
    Servers.await("the reply has come", () -> waitingIn("replies") == 1);
    assertThat(rows()).containsExactly(1L);
  }

  @Test
  void aSendOrAReceiveInATransactionIsRefused() throws JMSException {
    try (Connection connection = connections.createConnection();
        Session session = connection.createSession();
        JMSContext simple = connections.createContext()) {
      MessageProducer early = session.createProducer(session.createQueue("receipts"));
      List<Executable> uses =
          List.of(
              () -> jms.convertAndSend("receipts", "pen"),
              () -> new JmsMessagingTemplate(jms).convertAndSend("receipts", "pen"),
              () -> early.send(session.createTextMessage("pen")),
              () ->
                  simple
                      .createProducer()
                      .setPriority(1)
                      .send(simple.createQueue("receipts"), "pen"),
              () -> jms.receive("receipts"));
      inMethod(() ->
          context.publishEvent(
              new Listeners.AfterCommit(() -> jms.convertAndSend("receipts", "after"))));
      for (Executable use : uses) {
        // Catching the refusal does not let the transaction commit without its message.
        assertThrows(
            UnexpectedRollbackException.class,
            () ->
                inMethod(() -> {
                  ways.add(Way.JDBC_TEMPLATE, 1);
                  assertThat(assertThrows(RuntimeException.class, use))
                      .hasStackTraceContaining("covenant.outside=jms");
                }));
      }
    }
    assertThat(rows()).isEmpty();
    assertThat(jms.receiveAndConvert("receipts")).isEqualTo("after");
    assertThat(waitingIn("receipts")).isZero();
  }
}
