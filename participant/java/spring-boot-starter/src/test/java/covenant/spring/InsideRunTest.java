package covenant.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.zaxxer.hikari.HikariDataSource;
import covenant.client.CovenantClient;
import covenant.jta.AbortedException;
import covenant.jta.Covenant;
import covenant.spring.core.SpringTransactions;
import covenant.testing.Servers;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Spring's transactions around and inside one that Spring did not begin. */
class InsideRunTest {
  private final CovenantClient client =
      CovenantClient.builder().endpoint(Servers.endpoint()).build();
  private final Covenant covenant = Covenant.builder(client).build();
  private final HikariDataSource pool = new HikariDataSource();
  private final JdbcTemplate jdbc = new JdbcTemplate(covenant.dataSource("orders", pool));
  private final TransactionTemplate method =
      new TransactionTemplate(new SpringTransactions(covenant.transactionManager()));

  InsideRunTest() {
    pool.setJdbcUrl(Servers.jdbcUrl("ORDERS_URL"));
    pool.setMaximumPoolSize(2);
    Servers.table("orders", "spring_item", "(id int)");
  }

  @AfterEach
  void close() {
    covenant.close();
    pool.close();
    client.close();
  }

  private static List<String> items() {
    return Servers.sql("orders", "SELECT id FROM spring_item");
  }

  @ParameterizedTest
  @EnumSource(names = {"NOT_SUPPORTED", "SUPPORTS", "NEVER"})
  void runDoesNotUseTheConnectionOfAMethodWithoutATransaction(Propagation propagation) {
    method.setPropagationBehavior(propagation.value());
    method.executeWithoutResult(status -> {
      jdbc.execute("SELECT 1");
      assertThrows(
          IOException.class,
          () ->
              covenant.run(
                  null,
                  transaction -> {
                    jdbc.update("INSERT INTO spring_item VALUES (1)");
                    throw new IOException("the block's own");
                  }));
    });
    assertThat(items()).isEmpty();
  }

  @Test
  void runInAfterCommitDoesNotUseTheConnectionThatSpringKeeps() {
    TransactionSynchronization callback =
        new TransactionSynchronization() {
          @Override
          public void afterCommit() {
            jdbc.execute("SELECT 1");
            assertThrows(
                DataAccessException.class,
                () ->
                    covenant.run(
                        null,
                        t ->
                            jdbc.update("INSERT INTO spring_item VALUES (1)")
                                + jdbc.update("wrong")));
            jdbc.update("INSERT INTO spring_item VALUES (2)");
          }
        };
    method.executeWithoutResult(
        status -> TransactionSynchronizationManager.registerSynchronization(callback));
    assertThat(items()).containsExactly("2");
  }

  private String level() {
    return method.execute(
        status -> jdbc.queryForObject("SHOW transaction_isolation", String.class));
  }

  @Test
  void aMethodsIsolationLevelIsAppliedOrRefused() throws Exception {
    method.setIsolationLevel(TransactionDefinition.ISOLATION_SERIALIZABLE);
    assertThat(covenant.run(null, transaction -> List.of(level(), level())).value())
        .containsExactly("serializable", "serializable");
    AbortedException late =
        assertThrows(
            AbortedException.class,
            () ->
                covenant.run(
                    null,
                    transaction -> jdbc.update("INSERT INTO spring_item VALUES (1)") + level()));
    assertThat(late.code()).isEqualTo("BAD_ARGUMENT");
    assertThat(TransactionSynchronizationManager.isSynchronizationActive()).isFalse();
    assertThat(items()).isEmpty();
  }

  @Test
  void afterCommitComesOnceAndOnlyAfterTheCommit() throws Exception {
    List<String> seen = new ArrayList<>();
    TransactionSynchronization look =
        new TransactionSynchronization() {
          @Override
          public void afterCommit() {
            seen.add("committed " + items());
          }

          @Override
          public void afterCompletion(int status) {
            seen.add(status == STATUS_COMMITTED ? "completed" : "undone");
          }
        };
    Runnable insert =
        () ->
            method.executeWithoutResult(status -> {
              TransactionSynchronizationManager.registerSynchronization(look);
              jdbc.update("INSERT INTO spring_item VALUES (1)");
            });
    assertThrows(
        IOException.class,
        () ->
            covenant.run(
                null,
                transaction -> {
                  insert.run();
                  throw new IOException("the block's own");
                }));
    covenant.run(
        null,
        transaction -> {
          insert.run();
          return null;
        });
    assertThat(seen).containsExactly("undone", "committed [1]", "completed");
  }
}
