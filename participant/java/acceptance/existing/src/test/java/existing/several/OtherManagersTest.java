package existing.several;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import existing.several.Depot.Crate;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** A manager that is no bean, as ShedLock makes one, inside a transaction over two databases. */
class OtherManagersTest extends InDepot {
  private void other(String pool, Runnable body) {
    var template =
        new TransactionTemplate(
            new DataSourceTransactionManager(context.getBean(pool + "Pool", DataSource.class)));
    template.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
    template.executeWithoutResult(status -> body.run());
  }

  @ParameterizedTest
  @CsvSource({"first, 10 0", "second, 0 10"})
  void onlyItsOwnStatementsCommitWithIt(String pool, String expected) {
    Runnable work =
        () -> {
          count("second");
          entities("first").find(Crate.class, 0).n++;
          other(
              pool,
              () -> {
                jdbc(pool).update("INSERT INTO crate VALUES (1, 10, 0)");
                entities("first").flush();
              });
          assertThat(counts()).isEqualTo(expected);
          throw new Declined();
        };
    assertThrows(Declined.class, () -> method("first", WRITING, work));
    assertThat(counts()).isEqualTo(expected);
  }

  /** Applications do this to let a router choose again. */
  @Test
  void unbindingAConnectionSuspendsNothing() {
    DataSource pool = context.getBean("firstPool", DataSource.class);
    failThenCommit(
        "first",
        () -> {
          Object held = TransactionSynchronizationManager.unbindResource(pool);
          try (var connection = pool.getConnection()) {
            connection.createStatement().executeUpdate("UPDATE crate SET n = 1");
          } catch (SQLException e) {
            throw new AssertionError(e);
          } finally {
            TransactionSynchronizationManager.bindResource(pool, held);
          }
        },
        "1 0");
  }
}
