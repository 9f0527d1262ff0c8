package existing.app;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertThrows;

import covenant.jta.Errors;
import covenant.testing.Servers;
import existing.app.Ways.Way;
import io.micrometer.core.instrument.MeterRegistry;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.util.List;
import java.util.UUID;
import java.util.function.Consumer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.test.util.ReflectionTestUtils;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

class FrameworksTest extends OnTwoDatabases {
  @Autowired EntityManagerFactory factory;
  @Autowired Listeners listeners;
  @Autowired MeterRegistry meters;

  private void addTo(Way way) {
    ways.add(way, 1);
    ways.add(Way.SECOND_JDBC_TEMPLATE, 2);
  }

  @ParameterizedTest
  @EnumSource
  void eachWayJoinsAMethodAndRun(Way way) {
    failThenCommit(this::inMethod, () -> addTo(way), 1L, 2L);
    empty();
    failThenCommit(this::inRun, () -> addTo(way), 1L, 2L);
  }

  @ParameterizedTest
  @ValueSource(strings = {"stockJpaManager", "ordersJdbcManager"})
  void aManagerForOneDatabaseCoversBoth(String bean) {
    var own = new TransactionTemplate(context.getBean(bean, PlatformTransactionManager.class));
    failThenCommit(
        work -> own.executeWithoutResult(status -> work.run()),
        () -> {
          ways.add(Way.JDBC_TEMPLATE, 1);
          ways.add(Way.SECOND_FACTORY, 2);
        },
        1L,
        2L);
  }

  @Test
  void aListenerHearsOnlyOfACommitAndCanRunAgain() {
    var event =
        new Listeners.AfterCommit(() -> inRun(() -> ways.add(Way.MYBATIS, 1 + rows().size())));
    failThenCommit(
        this::inRun,
        () -> {
          addTo(Way.JPA);
          context.publishEvent(event);
        },
        1L,
        2L,
        3L);
  }

  @Test
  void theCallerGetsTheErrorOfACallbackAfterTheCommit() {
    TransactionSynchronization failing =
        new TransactionSynchronization() {
          @Override
          public void afterCommit() {
            throw new NoClassDefFoundError("a/cache/Client");
          }
        };
    assertThrows(
        NoClassDefFoundError.class,
        () ->
            inMethod(() -> {
              TransactionSynchronizationManager.registerSynchronization(failing);
              addTo(Way.JPA);
            }));
    assertThat(rows()).containsExactly(1L, 2L);
  }

  @Test
  void whatIsSuspendedInRunStaysApart() {
    assertThrows(
        Declined.class,
        () ->
            inRun(() -> {
              addTo(Way.MYBATIS);
              inMethod(Propagation.REQUIRES_NEW, () -> ways.add(Way.MYBATIS, 3));
              inMethod(Propagation.NOT_SUPPORTED, () -> ways.add(Way.JDBC_TEMPLATE, 4));
              var suspended = covenant.transactionManager().suspend();
              ways.add(Way.SECOND_JDBC_TEMPLATE, 5);
              assertDoesNotThrow(() -> covenant.transactionManager().resume(suspended));
              listeners.inBackground(() -> ways.add(Way.JPA, 6)).join();
              ways.add(Way.MYBATIS, 7);
              throw new Declined();
            }));
    assertThat(rows()).containsExactly(3L, 4L, 5L, 6L);
  }

  /** Does what open-in-view does around a request. */
  private void inView(Runnable request) {
    try (EntityManager entities = factory.createEntityManager()) {
      TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(entities));
      request.run();
    } finally {
      TransactionSynchronizationManager.unbindResource(factory);
    }
  }

  @Test
  void aConnectionThatOpenInViewHoldsJoins() {
    failThenCommit(
        work ->
            inView(() -> {
              ways.entities.createQuery("from entry", Object.class).getResultStream().findFirst();
              inMethod(work);
            }),
        () -> {
          addTo(Way.JPA);
          ways.entities.flush();
        },
        1L,
        2L);
  }

  @Test
  void aChangeToAnEntityThatOpenInViewLoadedIsWritten() {
    ways.add(Way.JDBC_TEMPLATE, 1);
    for (Consumer<Runnable> transaction :
        List.<Consumer<Runnable>>of(this::inMethod, this::inRun)) {
      String note = UUID.randomUUID().toString();
      inView(() -> {
        Application.Entry entry = ways.entities.find(Application.Entry.class, 1L);
        transaction.accept(() -> entry.note = note);
      });
      assertThat(Servers.sql("orders", "SELECT note FROM entry")).containsExactly(note);
    }
  }

  @Test
  void anEntityManagersOwnTransactionWorks() {
    try (EntityManager own = factory.createEntityManager()) {
      own.getTransaction().begin();
      own.persist(new Application.Entry(1));
      own.getTransaction().commit();
    }
    assertThat(rows()).containsExactly(1L);
  }

  @Test
  void aCommitThatFailsThrowsWhatItDidBefore() {
    ways.add(Way.JDBC_TEMPLATE, 1);
    assertThrows(DataIntegrityViolationException.class, () -> inMethod(() -> addTo(Way.JPA)));
    var refused =
        assertThrows(
            DataIntegrityViolationException.class,
            () ->
                inMethod(
                    () -> ways.orders.update("INSERT INTO entry VALUES (3, 'same'), (4, 'same')")));
    assertThat(Errors.reason(refused)).isEqualTo("DATABASE_ERROR");
    assertThat(rows()).containsExactly(1L);
  }

  @Test
  void thePoolKeepsItsSettingsAndItsMetrics() {
    assertThat(ways.pool.getMaximumPoolSize()).isEqualTo(4);
    inMethod(() -> {
      addTo(Way.JDBC_TEMPLATE);
      assertThat(meters.get("jdbc.connections.active").tag("name", "dataSource").gauge().value())
          .isEqualTo(1);
    });
    assertThat(
            meters
                .get("covenant.transactions")
                .tags("outcome", "committed", "kind", "global")
                .timer()
                .count())
        .isPositive();
  }

  @Test
  void theHealthEndpointShowsTheCoordinator() {
    Object endpoint = context.getBean("healthEndpoint");
    Servers.await(
        "the coordinator is healthy",
        () -> {
          Object health =
              ReflectionTestUtils.invokeMethod(
                  endpoint, "healthForPath", (Object) new String[] {"covenant"});
          Object status = ReflectionTestUtils.invokeMethod(health, "getStatus");
          return status.toString().equals("UP");
        });
  }

  @Test
  void hibernatesSchemaToolLeavesTheAgentsTables() {
    assertThat(Servers.sql("stock", "SELECT format FROM covenant_identity")).hasSize(1);
  }
}
