package existing.several;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import covenant.jta.Effect;
import covenant.jta.Errors;
import covenant.testing.Servers;
import java.time.Duration;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.transaction.TransactionSystemException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** A commit that passes through the application's own manager reports its true outcome. */
class OutcomesTest extends InDepot {
  private void listen() {
    TransactionSynchronizationManager.registerSynchronization(
        new TransactionSynchronization() {
          @Override
          public void afterCompletion(int status) {
            seen.add(status);
          }
        });
  }

  @ParameterizedTest
  @ValueSource(strings = {"first", "lazy"})
  void nobodyTakesAnUnknownOutcomeForARollback(String manager) {
    Runnable loseTheConnection =
        () -> {
          listen();
          int own = jdbc(manager).queryForObject("SELECT pg_backend_pid()", Integer.class);
          Servers.sql("orders", "SELECT pg_terminate_backend(" + own + ", 10000)");
        };
    var error =
        assertThrows(
            TransactionSystemException.class, () -> method(manager, WRITING, loseTheConnection));
    assertThat(Errors.effect(error)).isEqualTo(Effect.UNKNOWN);
    assertThat(seen).containsExactly(TransactionSynchronization.STATUS_UNKNOWN);
  }

  @ParameterizedTest
  @ValueSource(strings = {"first", "second", "lazy"})
  void aDatabaseThatCannotPrepareRollsAllBack(String manager) {
    Servers.sql("orders", "ALTER TABLE crate ADD UNIQUE (n) DEFERRABLE INITIALLY DEFERRED");
    Runnable work =
        () -> {
          listen();
          count("second");
          jdbc("lazy").update("INSERT INTO crate VALUES (1, 5, 0), (2, 5, 0)");
        };
    var error =
        assertThrows(DataIntegrityViolationException.class, () -> method(manager, WRITING, work));
    assertThat(Errors.effect(error)).isEqualTo(Effect.NOTHING);
    assertThat(seen).containsExactly(TransactionSynchronization.STATUS_ROLLED_BACK);
    assertThat(counts()).isEqualTo("0 0");
  }

  /** The default is 30 s. */
  @Test
  void theMethodsTimeoutIsTheDeadlineOfAGlobalTransaction() {
    method(
        "first",
        method -> method.setTimeout(55),
        () -> {
          count("first");
          assertThat(covenant.transaction().timeLeft()).isGreaterThan(Duration.ofDays(1));
          count("second");
          assertThat(covenant.transaction().timeLeft())
              .isBetween(Duration.ofSeconds(30), Duration.ofSeconds(55));
        });
  }
}
