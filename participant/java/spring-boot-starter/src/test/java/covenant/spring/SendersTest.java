package covenant.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import covenant.jta.Covenant;
import covenant.testing.Servers;
import io.micrometer.core.instrument.binder.MeterBinder;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.util.List;
import org.apache.kafka.clients.producer.MockProducer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.mock.MockProducerFactory;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionCallback;
import org.springframework.transaction.support.TransactionTemplate;

/** Kafka and RabbitMQ, without a broker. The acceptance tests have a real one for JMS. */
class SendersTest {
  private final MockProducer<String, String> producer =
      new MockProducer<>(true, null, new StringSerializer(), new StringSerializer());
  private final ConnectionFactory noRabbit =
      (ConnectionFactory)
          Proxy.newProxyInstance(
              getClass().getClassLoader(),
              new Class<?>[] {ConnectionFactory.class},
              (proxy, method, arguments) -> {
                throw new UnsupportedOperationException("the broker was used");
              });
  private final ApplicationContextRunner application =
      new ApplicationContextRunner()
          .withConfiguration(AutoConfigurations.of(CovenantAutoConfiguration.class))
          .withPropertyValues("covenant.databases.orders.url=" + Servers.jdbcUrl("ORDERS_URL"))
          .withBean(
              KafkaTemplate.class,
              () -> new KafkaTemplate<>(new MockProducerFactory<>(() -> producer)))
          .withBean(RabbitTemplate.class, () -> new RabbitTemplate(noRabbit));

  @SuppressWarnings("unchecked")
  private static void toKafka(ApplicationContext context) throws Exception {
    context
        .getBean(Covenant.class)
        .run(null, transaction -> context.getBean(KafkaTemplate.class).send("sales", "pen"));
  }

  private static void toRabbit(ApplicationContext context) throws Exception {
    context
        .getBean(Covenant.class)
        .run(
            null,
            transaction -> {
              context.getBean(RabbitTemplate.class).convertAndSend("sales", "pen");
              return null;
            });
  }

  @Test
  void aSendInATransactionIsRefused() {
    application.run(context -> {
      assertThatThrownBy(() -> toKafka(context)).hasMessageContaining("covenant.outside=kafka");
      assertThatThrownBy(() -> toRabbit(context)).hasMessageContaining("covenant.outside=rabbit");
      assertThatThrownBy(() -> context.getBean(RabbitTemplate.class).convertAndSend("sales", "pen"))
          .hasStackTraceContaining("the broker was used");
    });
    assertThat(producer.history()).isEmpty();
  }

  @Test
  void thePropertyAllowsIt() {
    application
        .withPropertyValues("covenant.outside=kafka,rabbit")
        .run(context -> {
          toKafka(context);
          assertThatThrownBy(() -> toRabbit(context))
              .hasStackTraceContaining("the broker was used");
        });
    assertThat(producer.history()).hasSize(1);
  }

  /** A broker whose transactions take every message, and then fail to commit. */
  private static <T> T failingAtCommit(Class<T> type) {
    InvocationHandler handler =
        (proxy, method, arguments) ->
            switch (method.getName()) {
              case "commit", "txCommit" -> throw new IllegalStateException("the broker is down");
              case "equals" -> proxy == arguments[0];
              case "hashCode" -> System.identityHashCode(proxy);
              default -> {
                Class<?> result = method.getReturnType();
                if (result.isInterface()) {
                  yield failingAtCommit(result);
                }
                yield result == boolean.class ? !method.getName().contains("Publisher") : null;
              }
            };
    return type.cast(Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, handler));
  }

  private List<Runnable> sendsThatFailAtCommit() {
    var jms = new JmsTemplate(failingAtCommit(jakarta.jms.ConnectionFactory.class));
    jms.setSessionTransacted(true);
    var rabbit = new RabbitTemplate(failingAtCommit(ConnectionFactory.class));
    rabbit.setChannelTransacted(true);
    producer.initTransactions();
    producer.commitTransactionException = new IllegalStateException("the broker is down");
    var kafka = new KafkaTemplate<>(new MockProducerFactory<>((isOn, id) -> producer, "shop"));
    return List.of(
        () -> jms.convertAndSend("sales", "pen"),
        () -> rabbit.convertAndSend("sales", "pen"),
        () -> kafka.send("sales", "pen"));
  }

  @ParameterizedTest
  @ValueSource(strings = {"method", "run", "JTA"})
  void eachSendThatFailsAfterTheCommitIsReportedAndCounted(String outermost) {
    Servers.table("orders", "spring_item", "(id int)");
    application.run(context -> {
      var meters = new SimpleMeterRegistry();
      context.getBeansOfType(MeterBinder.class).values().forEach(one -> one.bindTo(meters));
      var failed = meters.get("covenant.callbacks.failed").functionCounter();
      double before = failed.count();
      Covenant covenant = context.getBean(Covenant.class);
      var method = new TransactionTemplate(context.getBean(PlatformTransactionManager.class));
      TransactionCallback<Integer> work =
          status -> {
            sendsThatFailAtCommit().forEach(Runnable::run);
            return context.getBean(JdbcTemplate.class).update("INSERT INTO spring_item VALUES (1)");
          };
      try (Logged logged = new Logged()) {
        switch (outermost) {
          case "method" -> assertFailsAfterTheCommit(() -> method.execute(work));
          case "run" ->
              assertFailsAfterTheCommit(
                  () -> covenant.run(null, transaction -> method.execute(work)));
          default -> {
            covenant.transactionManager().begin();
            method.execute(work);
            covenant.transactionManager().commit();
          }
        }
        assertThat(logged.lines())
            .hasSize(1)
            .allMatch(line -> line.matches("ERROR the transaction has committed.*was not sent.*"));
      }
      assertThat(failed.count() - before).isEqualTo(3);
    });
    assertThat(Servers.sql("orders", "SELECT id FROM spring_item")).containsExactly("1");
  }

  /** JMS and Kafka commit in afterCommit. RabbitMQ does so later, where Spring only logs errors. */
  private static void assertFailsAfterTheCommit(ThrowingCallable work) {
    assertThatThrownBy(work)
        .hasMessage("the broker is down")
        .satisfies(error -> assertThat(error.getSuppressed()).hasSize(1));
  }

  @Test
  void aCalledServiceRefusesEachSendThatWaitsForTheCommit() {
    List<Runnable> sends = sendsThatFailAtCommit();
    application
        .withPropertyValues("covenant.endpoint=" + Servers.endpoint())
        .run(context -> {
          for (Runnable send : sends) {
            assertThatThrownBy(() -> CallbacksTest.call(context, send))
                .hasStackTraceContaining("NO_CALLBACK");
          }
        });
  }
}
