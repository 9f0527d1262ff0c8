package covenant.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.zaxxer.hikari.HikariDataSource;
import covenant.client.CovenantClient;
import covenant.jta.Covenant;
import covenant.spring.core.SpringTransactions;
import covenant.testing.Servers;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.dao.DuplicateKeyException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Propagation.NESTED and {@code nested}, in a transaction of Spring and in one of {@code run}. */
class NestedTest {
  private final CovenantClient client =
      CovenantClient.builder().endpoint(Servers.endpoint()).build();
  private final Covenant covenant = Covenant.builder(client).build();
  private final HikariDataSource pool = new HikariDataSource();
  private final JdbcTemplate jdbc = new JdbcTemplate(covenant.dataSource("orders", pool));
  private final SpringTransactions spring = new SpringTransactions(covenant.transactionManager());
  private final TransactionTemplate required = new TransactionTemplate(spring);
  private final TransactionTemplate nested = new TransactionTemplate(spring);
  private final List<String> seen = new ArrayList<>();

  NestedTest() {
    pool.setJdbcUrl(Servers.jdbcUrl("ORDERS_URL"));
    pool.setMaximumPoolSize(1);
    nested.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
    Servers.table("orders", "nested_item", "(id int PRIMARY KEY)");
  }

  @AfterEach
  void close() {
    covenant.close();
    pool.close();
    client.close();
  }

  private static List<String> items() {
    return Servers.sql("orders", "SELECT id FROM nested_item ORDER BY id");
  }

  /** A method with plain {@code @Transactional}, which listens for the outcome. */
  private void insert(int item) {
    required.executeWithoutResult(status -> {
      jdbc.update("INSERT INTO nested_item VALUES (?)", item);
      TransactionSynchronizationManager.registerSynchronization(
          new TransactionSynchronization() {
            @Override
            public void afterCommit() {
              seen.add(item + " committed " + items());
            }

            @Override
            public void afterCompletion(int outcome) {
              if (outcome != STATUS_COMMITTED) {
                seen.add(item + " undone");
              }
            }
          });
    });
  }

  private void children() {
    nested.executeWithoutResult(status -> {
      nested.executeWithoutResult(inner -> insert(1));
      status.setRollbackOnly();
    });
    nested.executeWithoutResult(status -> insert(2));
    // The inner method marks the child for rollback, and not the root.
    assertThrows(
        UnexpectedRollbackException.class,
        () ->
            nested.executeWithoutResult(status -> {
              insert(3);
              assertThrows(DuplicateKeyException.class, () -> insert(2));
            }));
    assertThrows(
        DuplicateKeyException.class,
        () ->
            covenant
                .transaction()
                .nested(
                    "block",
                    child -> {
                      insert(4);
                      insert(2);
                      return null;
                    }));
    insert(5);
    assertThat(seen).containsExactly("1 undone", "3 undone", "4 undone");
    seen.clear();
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void aChildsCallbacksAndMarkEndWithIt(boolean isInRun) throws Exception {
    if (isInRun) {
      covenant.run(
          null,
          transaction -> {
            children();
            return null;
          });
    } else {
      // Without a transaction, NESTED begins one.
      nested.executeWithoutResult(status -> children());
    }
    assertThat(seen).containsExactly("2 committed [2, 5]", "5 committed [2, 5]");
    assertThat(TransactionSynchronizationManager.getResourceMap()).isEmpty();
  }
}
