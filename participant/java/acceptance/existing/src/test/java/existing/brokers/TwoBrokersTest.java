package existing.brokers;

import static org.assertj.core.api.Assertions.assertThatThrownBy;

import covenant.jta.Covenant;
import covenant.testing.Servers;
import jakarta.jms.ConnectionFactory;
import java.util.Collections;
import java.util.Enumeration;
import java.util.List;
import java.util.stream.Stream;
import org.apache.activemq.artemis.core.config.impl.ConfigurationImpl;
import org.apache.activemq.artemis.core.server.embedded.EmbeddedActiveMQ;
import org.apache.activemq.artemis.jms.client.ActiveMQXAConnectionFactory;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.boot.jms.XAConnectionFactoryWrapper;
import org.springframework.context.annotation.Bean;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.transaction.support.TransactionTemplate;

/** An application from another JTA provider wraps several factories, and names none. */
@Timeout(120)
class TwoBrokersTest {
  /** Spring Boot still makes its own factory and broker. */
  @EnableAutoConfiguration
  static class Application {
    @Bean(defaultCandidate = false)
    ConnectionFactory far(XAConnectionFactoryWrapper wrapper) throws Exception {
      return wrapper.wrapConnectionFactory(new ActiveMQXAConnectionFactory("vm://901"));
    }

    @Bean(defaultCandidate = false)
    ConnectionFactory farAgain(XAConnectionFactoryWrapper wrapper) throws Exception {
      return wrapper.wrapConnectionFactory(new ActiveMQXAConnectionFactory("vm://901"));
    }
  }

  private static int waiting(ConnectionFactory factory) {
    return new JmsTemplate(factory)
        .browse(
            "letters",
            (session, browser) ->
                Collections.list((Enumeration<?>) browser.getEnumeration()).size());
  }

  @ParameterizedTest
  @ValueSource(strings = {"jta", "local"})
  void allCommitTogether(String mode) throws Exception {
    var settings =
        new ConfigurationImpl()
            .setPersistenceEnabled(false)
            .setSecurityEnabled(false)
            .setJMXManagementEnabled(false)
            .addAcceptorConfiguration("far", "vm://901");
    var farBroker = new EmbeddedActiveMQ().setConfiguration(settings).start();
    try (var context =
        new SpringApplicationBuilder(Application.class)
            .properties(
                "covenant.mode=" + mode,
                "covenant.primary=orders",
                "covenant.broker=near",
                "covenant.endpoint=" + Servers.endpoint(),
                "spring.datasource.url=" + Servers.jdbcUrl("ORDERS_URL"),
                "spring.batch.jdbc.initialize-schema=never")
            .run()) {
      var factories =
          Stream.of("jmsConnectionFactory", "far", "farAgain")
              .map(name -> context.getBean(name, ConnectionFactory.class))
              .toList();
      for (boolean commits : new boolean[] {false, true}) {
        context
            .getBean(TransactionTemplate.class)
            .executeWithoutResult(status -> {
              factories.forEach(one -> new JmsTemplate(one).convertAndSend("letters", "pen"));
              if (!commits) {
                status.setRollbackOnly();
              }
            });
      }
      Servers.await(
          "each broker has its letters",
          () -> factories.stream().map(TwoBrokersTest::waiting).toList().equals(List.of(1, 2, 2)));
      for (String name : List.of("near", "near-far", "near-farAgain")) {
        assertThatThrownBy(() -> context.getBean(Covenant.class).resource(name, () -> null))
            .hasMessageContaining("already");
      }
    } finally {
      farBroker.stop();
    }
  }
}
