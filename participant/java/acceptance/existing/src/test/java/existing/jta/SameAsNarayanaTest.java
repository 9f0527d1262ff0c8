package existing.jta;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import com.arjuna.ats.jbossatx.jta.RecoveryManagerService;
import covenant.testing.Servers;
import io.agroal.api.AgroalDataSource;
import io.agroal.api.configuration.supplier.AgroalDataSourceConfigurationSupplier;
import io.agroal.narayana.NarayanaTransactionIntegration;
import jakarta.persistence.EntityManager;
import jakarta.transaction.TransactionManager;
import jakarta.transaction.TransactionSynchronizationRegistry;
import java.sql.SQLException;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.postgresql.xa.PGXADataSource;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.jms.config.JmsListenerEndpointRegistry;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Crosses the ways to change data with the ways to begin a transaction, on each provider. */
@Timeout(300)
class SameAsNarayanaTest {
  enum Begin {
    METHOD,
    LISTENER,
    LISTENER_WITH_METHOD,
    USER,
    USER_IN_VIEW
  }

  /** The starter of Narayana opens several branches, which wait for each other's locks. */
  static class NarayanasPool {
    @Bean
    DataSource pool(
        TransactionManager transactions,
        TransactionSynchronizationRegistry registry,
        RecoveryManagerService recovery)
        throws SQLException {
      var settings = new AgroalDataSourceConfigurationSupplier();
      settings
          .connectionPoolConfiguration()
          .maxSize(4)
          .transactionIntegration(
              new NarayanaTransactionIntegration(transactions, registry, "orders", false, recovery))
          .connectionFactoryConfiguration()
          .connectionProviderClass(PGXADataSource.class)
          .jdbcUrl(Servers.jdbcUrl("ORDERS_URL"));
      return AgroalDataSource.from(settings);
    }
  }

  @Test
  void jtaModeGivesNarayanasResultsWhereThatLosesNothing() {
    var narayana =
        play(
            "spring.autoconfigure.exclude=covenant.spring.CovenantAutoConfiguration",
            NarayanasPool.class);
    // Spring does not know of a UserTransaction, and ends each session with its method.
    assertThat(narayana)
        .isEqualTo(
            table(
                """
                wrong: USER AFTER_SAVE CASCADE FIND_BY_ID LOADED_TWICE ORPHAN PASSED_TO_A_METHOD REFERENCE
                wrong: USER SAVED_AND_LOADED_AGAIN OUTDATED_AND_SAVED
                duplicate key: USER CASCADE_AND_SAVE
                wrong: USER_IN_VIEW AFTER_SAVE CASCADE COPIED_BY_HAND DELETE FIND_BY_ID ORPHAN
                wrong: USER_IN_VIEW PASSED_TO_A_METHOD REFERENCE SAVE OUTDATED_AND_SAVED
                """));
    assertThat(play("covenant.mode=jta"))
        .isEqualTo(table("refused: USER AFTER_SAVE LOADED_TWICE OUTDATED_AND_SAVED"));
  }

  @Test
  void localModeLosesNothingInATransactionThatJtaBegan() {
    // A local manager begins METHOD, where plain Spring drops that write too.
    assertThat(play("covenant.mode=local"))
        .isEqualTo(
            table(
                """
                wrong: METHOD OWN_ENTITY_MANAGER
                rolled back: LISTENER LOADED_TWICE OWN_ENTITY_MANAGER
                rolled back: LISTENER_WITH_METHOD OWN_ENTITY_MANAGER
                needs JTA: USER AFTER_SAVE CASCADE FIND FIND_BY_ID LOADED_TWICE ORPHAN
                needs JTA: USER OWN_ENTITY_MANAGER PASSED_TO_A_METHOD QUERY REFERENCE OUTDATED_AND_SAVED
                needs JTA: USER_IN_VIEW AFTER_SAVE CASCADE FIND FIND_BY_ID ORPHAN
                needs JTA: USER_IN_VIEW OWN_ENTITY_MANAGER QUERY REFERENCE
                """));
  }

  /** Each line has a result, a way to begin, and the changes with that result. */
  private static Map<String, String> table(String text) {
    Map<String, String> results = new TreeMap<>();
    for (String line : text.lines().toList()) {
      String[] parts = line.split(": ");
      String[] words = parts[1].split(" ");
      Stream.of(words).skip(1).forEach(change -> results.put(words[0] + " " + change, parts[0]));
    }
    return results;
  }

  /** What became of each change that was not stored. */
  private static Map<String, String> play(String provider, Class<?>... more) {
    Map<String, String> unstored = new TreeMap<>();
    try (var context = start(provider, more)) {
      Office office = context.getBean(Office.class);
      for (var container :
          context.getBean(JmsListenerEndpointRegistry.class).getListenerContainers()) {
        assertThat(container).extracting("transactionManager.defaultTimeout").isEqualTo(45);
      }
      for (Begin begin : Begin.values()) {
        for (Change change : Change.values()) {
          String name = begin + " " + change;
          Servers.sql(
              "orders",
              "DELETE FROM remark; DELETE FROM ticket; INSERT INTO ticket (id, state, owner)"
                  + " VALUES (1, 'open', 'none'); INSERT INTO remark (ticket_id) VALUES (1)");
          Runnable declining =
              () -> {
                change.work.accept(office);
                throw new IllegalArgumentException("declined");
              };
          assertThat(attempt(office, begin, declining)).as(name).isNotNull();
          assertThat(rows()).as(name).isEqualTo(Change.BEFORE);
          Throwable failure = attempt(office, begin, () -> change.work.accept(office));
          if (failure != null) {
            assertThat(rows()).as(name).isEqualTo(Change.BEFORE);
            unstored.put(name, describe(failure));
          } else if (!rows().equals(change.after)) {
            unstored.put(name, "wrong");
          }
        }
      }
    }
    return unstored;
  }

  private static String describe(Throwable failure) {
    String message = NestedExceptionUtils.getMostSpecificCause(failure).getMessage();
    if (message.contains("duplicate key")) {
      return "duplicate key";
    }
    return message.contains("covenant.mode=jta")
        ? "needs JTA"
        : message.contains("CANNOT_JOIN") ? "refused" : message;
  }

  private static String rows() {
    return String.join(
        ", ",
        Servers.sql(
            "orders",
            "SELECT concat_ws(' ', id, state, owner, (SELECT count(*) FROM remark"
                + " WHERE ticket_id = ticket.id)) FROM ticket ORDER BY id"));
  }

  /** Null if the transaction has committed. */
  private static Throwable attempt(Office office, Begin begin, Runnable work) {
    return switch (begin) {
      case METHOD -> catchThrowable(() -> office.inMethod(work));
      case LISTENER -> inListener(office, work);
      case LISTENER_WITH_METHOD -> inListener(office, () -> office.inMethod(work));
      case USER -> catchThrowable(() -> byUser(office, work));
      case USER_IN_VIEW -> {
        try (EntityManager view = office.factory.createEntityManager()) {
          TransactionSynchronizationManager.bindResource(
              office.factory, new EntityManagerHolder(view));
          yield attempt(office, Begin.USER, work);
        } finally {
          TransactionSynchronizationManager.unbindResource(office.factory);
        }
      }
    };
  }

  private static Throwable inListener(Office office, Runnable work) {
    var job = new Office.Job(work, new CompletableFuture<>());
    office.next.set(job);
    office.jms.convertAndSend("jobs", "");
    return job.failure().orTimeout(60, TimeUnit.SECONDS).join();
  }

  private static void byUser(Office office, Runnable work) throws Exception {
    office.user.begin();
    try {
      work.run();
    } catch (RuntimeException e) {
      office.user.rollback();
      throw e;
    }
    office.user.commit();
  }

  private static ConfigurableApplicationContext start(String provider, Class<?>... more) {
    return new SpringApplicationBuilder(Office.class)
        .sources(more)
        .properties(
            "spring.datasource.url=" + Servers.jdbcUrl("ORDERS_URL"),
            "spring.jpa.hibernate.ddl-auto=create-drop",
            "spring.batch.jdbc.initialize-schema=never",
            "spring.transaction.default-timeout=45",
            "spring.jms.listener.receive-timeout=100ms",
            "narayana.log-dir=target/transaction-logs",
            "narayana.node-identifier=office",
            "narayana.messaginghub.enabled=true",
            "covenant.primary=orders",
            "covenant.broker=office",
            "covenant.endpoint=" + Servers.endpoint())
        .run("--" + provider);
  }
}
