package covenant.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertThrows;

import covenant.jta.ConflictException;
import covenant.jta.Covenant;
import covenant.jta.Errors;
import covenant.testing.Servers;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.jdbc.autoconfigure.DataSourceTransactionManagerAutoConfiguration;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Work that waits for the commit runs and reports its errors, or is refused. */
class CallbacksTest {
  record Placed() {}

  record Cancelled() {}

  record Checked() {}

  @EnableTransactionManagement
  static class Listeners {
    final List<String> seen = new ArrayList<>();

    @TransactionalEventListener
    void ship(Placed event) {}

    @TransactionalEventListener(phase = TransactionPhase.AFTER_ROLLBACK)
    void apologise(Cancelled event) {}

    @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
    void check(Checked event) {
      seen.add("before");
    }

    @TransactionalEventListener(phase = TransactionPhase.AFTER_COMPLETION)
    void cleanUp(Checked event) {
      seen.add("completed");
    }
  }

  private static ApplicationContextRunner shop(String mode) {
    return new ApplicationContextRunner()
        .withConfiguration(
            AutoConfigurations.of(
                CovenantAutoConfiguration.class,
                DataSourceTransactionManagerAutoConfiguration.class))
        .withUserConfiguration(Listeners.class)
        .withPropertyValues(
            "covenant.mode=" + mode,
            "covenant.endpoint=" + Servers.endpoint(),
            "covenant.databases.orders.url=" + Servers.jdbcUrl("ORDERS_URL"));
  }

  @BeforeEach
  void empty() {
    Servers.table("orders", "spring_item", "(id int)");
  }

  private static List<String> items() {
    return Servers.sql("orders", "SELECT id FROM spring_item");
  }

  private static void inMethod(ApplicationContext context, Propagation propagation, Runnable work) {
    var method = new TransactionTemplate(context.getBean(PlatformTransactionManager.class));
    method.setPropagationBehavior(propagation.value());
    method.executeWithoutResult(status -> {
      context.getBean(JdbcTemplate.class).update("INSERT INTO spring_item VALUES (1)");
      work.run();
    });
  }

  private static void afterCommit(Runnable work) {
    TransactionSynchronizationManager.registerSynchronization(
        new TransactionSynchronization() {
          @Override
          public void afterCommit() {
            work.run();
          }
        });
  }

  private static void inRun(ApplicationContext context, Runnable work) throws Exception {
    context
        .getBean(Covenant.class)
        .run(
            null,
            transaction -> {
              work.run();
              return null;
            });
  }

  private static void inParallel(ApplicationContext context, Runnable work) {
    context
        .getBean(Covenant.class)
        .transaction()
        .inParallel(
            job -> new Thread(job).start(),
            same -> {
              work.run();
              return null;
            })
        .join();
  }

  /** Runs a handler as a called service, and commits its work. */
  static void call(ApplicationContext context, Runnable handler) throws Exception {
    Covenant covenant = context.getBean(Covenant.class);
    inRun(
        context,
        () -> {
          try (var call = covenant.transaction().call()) {
            call.accept(
                CompletableFuture.supplyAsync(
                        () -> {
                          try (var joined = covenant.join(call.context())) {
                            handler.run();
                            return joined.prepare();
                          }
                        })
                    .join());
          }
        });
  }

  @ParameterizedTest
  @ValueSource(strings = {"jta", "local"})
  void aCalledServiceRefusesWorkThatWaitsForTheOutcome(String mode) {
    shop(mode)
        .run(context -> {
          for (Runnable work :
              List.<Runnable>of(
                  () -> context.publishEvent(new Placed()),
                  () -> context.publishEvent(new Cancelled()),
                  () -> afterCommit(() -> {}))) {
            for (Runnable handler :
                List.of(
                    work,
                    () -> inMethod(context, Propagation.REQUIRED, work),
                    () -> inMethod(context, Propagation.NESTED, work),
                    () -> inParallel(context, work))) {
              assertThatThrownBy(() -> call(context, handler))
                  .hasStackTraceContaining("NO_CALLBACK")
                  .hasStackTraceContaining("emit()");
            }
          }
          assertThat(items()).isEmpty();
          call(
              context,
              () -> {
                inMethod(
                    context, Propagation.REQUIRES_NEW, () -> context.publishEvent(new Placed()));
                assertThrows(
                    IllegalArgumentException.class,
                    () ->
                        inMethod(
                            context,
                            Propagation.NESTED,
                            () -> {
                              context.publishEvent(new Placed());
                              throw new IllegalArgumentException();
                            }));
                inMethod(context, Propagation.REQUIRED, () -> context.publishEvent(new Checked()));
              });
          assertThat(context.getBean(Listeners.class).seen).containsExactly("before", "completed");
          assertThat(items()).hasSize(2);
        });
  }

  @ParameterizedTest
  @ValueSource(strings = {"jta", "local"})
  void theCallerGetsAnErrorOfAfterCommitWhenAllHaveRunAndNothingIsRepeated(String mode) {
    shop(mode)
        .run(context -> {
          List<Throwable> thrown = new ArrayList<>();
          List<String> later = new ArrayList<>();
          Runnable work =
              () -> {
                afterCommit(() -> {
                  // After this error from its block, run would repeat that.
                  var conflict = new ConflictException("not sent", null);
                  thrown.add(conflict);
                  throw conflict;
                });
                afterCommit(() -> later.add("ran"));
              };
          for (Executable way :
              List.<Executable>of(
                  () -> inMethod(context, Propagation.REQUIRED, work),
                  () -> inMethod(context, Propagation.REQUIRED, () -> inParallel(context, work)),
                  () -> inRun(context, () -> inMethod(context, Propagation.REQUIRED, work)),
                  () -> inRun(context, () -> inMethod(context, Propagation.NESTED, work)),
                  () -> inRun(context, () -> inMethod(context, Propagation.REQUIRES_NEW, work)),
                  () ->
                      inRun(
                          context,
                          () ->
                              inMethod(
                                  context,
                                  Propagation.REQUIRED,
                                  () -> inParallel(context, work))))) {
            empty();
            thrown.clear();
            later.clear();
            Throwable error = assertThrows(ConflictException.class, way);
            assertThat(thrown).containsExactly(error);
            assertThat(Errors.reason(error) + " " + Errors.effect(error))
                .isEqualTo("CALLBACK_FAILED partial");
            assertThat(later).hasSize(1);
            assertThat(items()).hasSize(1);
            assertThat(TransactionSynchronizationManager.isSynchronizationActive()).isFalse();
          }
        });
  }
}
