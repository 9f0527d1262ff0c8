package existing;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import covenant.testing.Servers;
import jakarta.jms.ConnectionFactory;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jms.annotation.JmsListener;
import org.springframework.jms.config.DefaultJmsListenerContainerFactory;
import org.springframework.jms.connection.SingleConnectionFactory;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.messaging.handler.annotation.SendTo;
import org.springframework.transaction.annotation.Transactional;

/** A broker and a database without an agent take part by properties alone. */
@Timeout(120)
class XaTest {
  private static final String ORDERS = Servers.jdbcUrl("ORDERS_URL");
  private static final AtomicInteger DELIVERIES = new AtomicInteger();

  @EnableAutoConfiguration
  static class Application {
    @Autowired
    @Qualifier("orders")
    JdbcTemplate orders;

    @Autowired
    @Qualifier("legacy")
    JdbcTemplate legacy;

    @JmsListener(destination = "xa-questions")
    @SendTo("xa-answers")
    @Transactional
    public String answer(String question) {
      int delivery = DELIVERIES.incrementAndGet();
      legacy.update("INSERT INTO xa_entry VALUES (?)", delivery);
      orders.update("INSERT INTO xa_entry VALUES (?)", delivery);
      if (delivery == 1) {
        // This fails only when the branches are prepared.
        orders.update("INSERT INTO xa_entry VALUES (1)");
      }
      return question + delivery;
    }
  }

  static class OwnFactory {
    @Bean
    ConnectionFactory connections() {
      return new SingleConnectionFactory(new ActiveMQConnectionFactory("vm://0"));
    }
  }

  static class BareContainers {
    @Bean
    DefaultJmsListenerContainerFactory jmsListenerContainerFactory(ConnectionFactory connections) {
      var factory = new DefaultJmsListenerContainerFactory();
      factory.setConnectionFactory(connections);
      return factory;
    }
  }

  private static ConfigurableApplicationContext start(List<String> properties, Class<?>... more) {
    return new SpringApplicationBuilder(Application.class)
        .sources(more)
        .properties("covenant.endpoint=" + Servers.endpoint())
        .properties(
            "covenant.broker=embedded",
            "covenant.xa=legacy",
            "spring.batch.jdbc.initialize-schema=never")
        .properties(properties.toArray(String[]::new))
        .run();
  }

  private static List<String> wiring(String kind) {
    String h2 = "jdbc:h2:mem:" + UUID.randomUUID() + ";DB_CLOSE_DELAY=-1";
    List<String> all = new ArrayList<>();
    all.add(
        kind.equals("orders")
            ? "spring.datasource.url=" + ORDERS
            : "covenant.databases.orders.url=" + ORDERS);
    all.add(
        kind.equals("legacy")
            ? "spring.datasource.url=" + h2
            : "covenant.databases.legacy.url=" + h2);
    all.add("covenant.primary=" + (kind.equals("legacy") ? "legacy" : "orders"));
    return all;
  }

  /** The argument is the database of spring.datasource. */
  @ParameterizedTest
  @ValueSource(strings = {"orders", "legacy", "none"})
  void aListenerCommitsInAllThreeOrInNone(String kind) {
    Servers.table("orders", "xa_entry", "(n int UNIQUE DEFERRABLE INITIALLY DEFERRED)");
    DELIVERIES.set(0);
    try (var context = start(wiring(kind))) {
      JdbcTemplate legacy = context.getBean("legacyJdbcTemplate", JdbcTemplate.class);
      legacy.execute("CREATE TABLE xa_entry (n int)");
      JmsTemplate jms = context.getBean(JmsTemplate.class);
      jms.convertAndSend("xa-questions", "pen ");
      assertThat(jms.receiveAndConvert("xa-answers")).isEqualTo("pen 2");
      Servers.await(
          "H2 has the row", () -> !legacy.queryForList("SELECT n FROM xa_entry").isEmpty());
      assertThat(legacy.queryForList("SELECT n FROM xa_entry", Integer.class)).containsExactly(2);
      assertThat(Servers.sql("orders", "SELECT n FROM xa_entry")).containsExactly("2");
    }
  }

  @Test
  void aSettingThatCannotWorkStopsTheStart() {
    assertThatThrownBy(() -> start(wiring("none"), OwnFactory.class))
        .hasMessageContaining("none of the connection factories [connections] takes part");
    assertThatThrownBy(() -> start(wiring("none"), BareContainers.class))
        .hasStackTraceContaining("the listener of xa-questions receives outside any transaction");
    for (String[] wrong :
        new String[][] {
          {"covenant.xa=legacy,typo", "a name in covenant.xa is 'typo'"},
          {"spring.jms.pub-sub-domain=true", "would subscribe anew for each transaction"},
          {"spring.jms.listener.receive-timeout=30s", "set its receive timeout below"},
          {"covenant.broker=orders", "orders is the name of a database or an XA resource already"},
          {"covenant.broker-pool.max-conections=2", "covenant.broker-pool.max-conections"},
          {"covenant.databases.legacy.url=jdbc:sqlite:x", "is of no known XA driver"},
        }) {
      List<String> properties = wiring("none");
      properties.add(wrong[0]);
      assertThatThrownBy(() -> start(properties)).hasStackTraceContaining(wrong[1]);
    }
  }
}
