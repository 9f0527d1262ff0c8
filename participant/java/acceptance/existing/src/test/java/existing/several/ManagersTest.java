package existing.several;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.zaxxer.hikari.HikariDataSource;
import covenant.jta.Covenant;
import covenant.spring.CovenantAutoConfiguration;
import covenant.spring.WithCoordinator;
import covenant.testing.Servers;
import existing.several.Depot.Crate;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.hibernate.Session;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.EntityManagerFactoryUtils;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.ExtendedEntityManagerCreator;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.test.context.TestPropertySource;
import org.springframework.test.context.junit.jupiter.SpringJUnitConfig;
import org.springframework.transaction.CannotCreateTransactionException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Methods of different managers call each other, and differ from before only in their commit. */
@SpringJUnitConfig({Depot.class, ManagersTest.Starter.class})
@TestPropertySource(
    properties = {
      "covenant.endpoint=${COVENANT_ENDPOINT}",
      "covenant.beans.orders=firstPool",
      "covenant.beans.stock=secondPool",
      "covenant.outside=replica"
    })
@WithCoordinator
class ManagersTest {
  @ImportAutoConfiguration(CovenantAutoConfiguration.class)
  static class Starter {}

  private static final class Declined extends RuntimeException {
    private static final long serialVersionUID = 1;
  }

  private static final Consumer<TransactionTemplate> WRITING = method -> {};
  private static final Consumer<TransactionTemplate> READING = method -> method.setReadOnly(true);

  @Autowired ApplicationContext context;
  @Autowired Covenant covenant;

  @Autowired
  @Qualifier("stock")
  JdbcTemplate stock;

  private final List<Object> seen = new ArrayList<>();

  @BeforeEach
  void fill() {
    for (String database : List.of("orders", "stock")) {
      Servers.table(database, "crate", "(id int PRIMARY KEY, n int, version int)");
      Servers.sql(database, "INSERT INTO crate VALUES (0, 0, 0)");
    }
    factory("second").getCache().evictAll();
  }

  @AfterEach
  void nothingIsLeft() {
    assertThat(TransactionSynchronizationManager.getResourceMap()).isEmpty();
    assertThat(TransactionSynchronizationManager.isSynchronizationActive()).isFalse();
    assertThat(context.getBeansOfType(HikariDataSource.class).values())
        .allMatch(
            pool -> !pool.isRunning() || pool.getHikariPoolMXBean().getActiveConnections() == 0);
    Servers.awaitNothingPrepared();
  }

  /** The committed counts in orders and in stock. */
  private static String counts() {
    String sum = "SELECT sum(n) FROM crate";
    return Servers.sql("orders", sum).get(0) + " " + Servers.sql("stock", sum).get(0);
  }

  private void method(String manager, Consumer<TransactionTemplate> settings, Runnable body) {
    var method =
        new TransactionTemplate(context.getBean(manager, PlatformTransactionManager.class));
    method.setName(manager);
    settings.accept(method);
    method.executeWithoutResult(status -> body.run());
  }

  private EntityManagerFactory factory(String manager) {
    return context.getBean(manager + "Entities", EntityManagerFactory.class);
  }

  private EntityManager entities(String manager) {
    return SharedEntityManagerCreator.createSharedEntityManager(factory(manager));
  }

  private JdbcTemplate jdbc(String manager) {
    return new JdbcTemplate(context.getBean(manager + "Pool", DataSource.class));
  }

  private void count(String manager) {
    method(manager, WRITING, () -> entities(manager).find(Crate.class, 0).n++);
  }

  private void inRun(Runnable body) {
    assertDoesNotThrow(
        () ->
            covenant.run(
                null,
                transaction -> {
                  body.run();
                  return null;
                }));
  }

  private void inView(Runnable request) {
    try (EntityManager view = factory("first").createEntityManager()) {
      TransactionSynchronizationManager.bindResource(
          factory("first"), new EntityManagerHolder(view));
      request.run();
    } finally {
      TransactionSynchronizationManager.unbindResource(factory("first"));
    }
  }

  /** Runs the work twice in a method, and only the second one commits. */
  private void failThenCommit(String manager, Runnable work, String expected) {
    Runnable failing =
        () -> {
          work.run();
          throw new Declined();
        };
    assertThrows(Declined.class, () -> method(manager, WRITING, failing));
    assertThat(counts()).isEqualTo("0 0");
    method(manager, WRITING, work);
    assertThat(counts()).isEqualTo(expected);
  }

  @ParameterizedTest
  @ValueSource(strings = {"first", "second", "router", "lazy", "tenants"})
  void theMethodsOfAllManagersCommitWithTheOutermost(String outermost) {
    failThenCommit(
        outermost,
        () -> {
          count("first");
          method("second", READING, () -> entities("second").find(Crate.class, 0));
          count("second");
          count("second");
          assertThat(counts()).isEqualTo("0 0");
        },
        "1 2");
  }

  /** Spring Data's ChainedTransactionManager does this. */
  @Test
  void aManagerCanBeAKeyAndBeChained() {
    Map<PlatformTransactionManager, TransactionStatus> open = new HashMap<>();
    var first = context.getBean("first", JpaTransactionManager.class);
    var second = context.getBean("second", JpaTransactionManager.class);
    List.of(first, second).forEach(manager -> open.put(manager, manager.getTransaction(null)));
    List.of("first", "second").forEach(name -> entities(name).find(Crate.class, 0).n++);
    second.commit(open.get(second));
    assertThat(counts()).isEqualTo("0 0");
    first.commit(open.get(first));
    assertThat(counts()).isEqualTo("1 1");
    assertThat(first).isNotEqualTo(second).asString().contains("JpaTransactionManager");
  }

  @Test
  void aMethodWritesInsideAReadOnlyOneOfAnotherManager() {
    method(
        "first",
        READING,
        () -> {
          entities("first").find(Crate.class, 0).n = 100;
          count("second");
        });
    method(
        "first",
        READING,
        () -> {
          entities("second").find(Crate.class, 0);
          count("second");
        });
    inRun(() -> method("first", READING, () -> count("second")));
    method("first", WRITING, () -> method("second", READING, () -> count("first")));
    assertThat(counts()).isEqualTo("1 3");
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void theEntitiesOfOpenInViewAreWrittenByTheirManagersMethod(boolean isReadOnly) {
    inView(
        () -> {
          Crate crate = entities("first").find(Crate.class, 0);
          method(
              "second",
              isReadOnly ? READING : WRITING,
              () -> {
                method("first", READING, () -> entities("first").find(Crate.class, 0));
                method("first", WRITING, () -> crate.n++);
                assertThat(counts()).isEqualTo("0 0");
              });
          method("first", WRITING, () -> crate.n++);
        });
    assertThat(counts()).isEqualTo("2 0");
  }

  @Test
  void anEntityManagerOfOpenInViewIsAGuestAndThenTheRoot() {
    inView(
        () -> {
          method("second", WRITING, () -> count("first"));
          count("first");
          inRun(() -> count("first"));
          count("first");
        });
    assertThat(counts()).isEqualTo("4 0");
  }

  @Test
  void notSupportedLeavesTheSessionsOfOtherManagersInTheirTransaction() {
    failThenCommit(
        "first",
        () ->
            method(
                "second",
                method ->
                    method.setPropagationBehavior(TransactionDefinition.PROPAGATION_NOT_SUPPORTED),
                () -> {
                  entities("first").find(Crate.class, 0).n++;
                  method(
                      "first",
                      WRITING,
                      () -> jdbc("first").update("INSERT INTO crate VALUES (1, 1, 0)"));
                }),
        "2 0");
  }

  @Test
  void aLazyConnectionThatIsFirstUsedUnderNotSupportedJoinsItsTransaction() {
    failThenCommit(
        "lazy",
        () ->
            method(
                "second",
                method ->
                    method.setPropagationBehavior(TransactionDefinition.PROPAGATION_NOT_SUPPORTED),
                () -> jdbc("lazy").update("UPDATE crate SET n = n + 1")),
        "1 0");
  }

  @Test
  void aReadOnlyMethodThatWritesAndFailsRollsAllBack() {
    Runnable failing =
        () -> {
          stock.update("UPDATE crate SET n = 1");
          throw new Declined();
        };
    assertThrows(
        UnexpectedRollbackException.class,
        () ->
            method(
                "first",
                WRITING,
                () -> assertThrows(Declined.class, () -> method("second", READING, failing))));
    assertThat(counts()).isEqualTo("0 0");
  }

  @Test
  void theSecondLevelCacheGetsNoRowThatIsRolledBack() {
    Runnable read =
        () ->
            method(
                "second", READING, () -> seen.add(entities("second").find(Crate.class, 1) != null));
    Runnable add =
        () -> {
          count("first");
          method("second", WRITING, () -> entities("second").persist(new Crate(1)));
          read.run();
        };
    assertThrows(
        Declined.class,
        () ->
            method(
                "first",
                WRITING,
                () -> {
                  add.run();
                  throw new Declined();
                }));
    read.run();
    method("first", WRITING, add);
    read.run();
    assertThat(seen).containsExactly(true, false, true, true);
    assertThat(factory("second").getCache().contains(Crate.class, 1)).isTrue();
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void aBulkUpdateClearsTheCacheOnlyAtTheCommit(boolean hasOwnMethod) {
    Runnable update =
        () -> entities("second").createQuery("UPDATE crate SET n = 1").executeUpdate();
    Runnable read =
        () ->
            CompletableFuture.runAsync(() -> seen.add(entities("second").find(Crate.class, 0).n))
                .join();
    method(
        "first",
        WRITING,
        () -> {
          if (hasOwnMethod) {
            method("second", WRITING, update);
          } else {
            update.run();
          }
          covenant
              .transactionManager()
              .registerInterposedSynchronization(
                  new Synchronization() {
                    @Override
                    public void beforeCompletion() {
                      read.run();
                    }

                    @Override
                    public void afterCompletion(int status) {}
                  });
        });
    read.run();
    assertThat(seen).containsExactly(0, 1);
  }

  @Test
  void theChangesOfAReadOnlyMethodStayUnwritten() {
    Runnable mask =
        () -> method("first", READING, () -> entities("first").find(Crate.class, 0).n = 100);
    inView(() -> method("second", WRITING, mask));
    method(
        "second",
        WRITING,
        () -> {
          entities("first").find(Crate.class, 0).n++;
          mask.run();
        });
    assertThat(counts()).isEqualTo("1 0");
  }

  @Test
  void anEntityIsDetachedAfterItsManagersMethod() {
    Crate crate = new Crate(1);
    method(
        "first",
        WRITING,
        () -> {
          method("second", WRITING, () -> entities("second").persist(crate));
          crate.n = 1;
          method("second", WRITING, () -> entities("second").merge(crate));
          crate.n = 100;
        });
    assertThat(counts()).isEqualTo("0 1");
  }

  @Test
  void anExtendedPersistenceContextJoins() {
    failThenCommit(
        "first",
        () -> {
          count("first");
          var extended =
              ExtendedEntityManagerCreator.createContainerManagedEntityManager(factory("second"));
          extended.find(Crate.class, 0).n++;
          extended.flush();
        },
        "1 1");
  }

  @Test
  void aMethodHasItsOwnIsolationLevelOrIsRefused() {
    Consumer<TransactionTemplate> committed =
        method -> method.setIsolationLevel(TransactionDefinition.ISOLATION_READ_COMMITTED);
    Runnable read = () -> seen.add(stock.queryForObject("SELECT n FROM crate", Integer.class));
    method(
        "first",
        READING,
        () ->
            method(
                "second",
                committed,
                () -> {
                  read.run();
                  Servers.sql("stock", "UPDATE crate SET n = 1");
                  read.run();
                }));
    // At the server's default level, the second would be 0 too.
    assertThat(seen).containsExactly(0, 1);
    var late =
        assertThrows(
            CannotCreateTransactionException.class,
            () ->
                method(
                    "first",
                    WRITING,
                    () -> {
                      count("second");
                      method("second", committed, read);
                    }));
    assertThat(late).hasStackTraceContaining("before the transaction's first statement");
  }

  @Test
  void aCaughtFailureOfAWritingMethodRollsAllBackAndNamesTheCure() {
    Consumer<Consumer<TransactionTemplate>> catching =
        settings ->
            method(
                "first",
                WRITING,
                () -> {
                  count("first");
                  assertThrows(
                      Declined.class,
                      () ->
                          method(
                              "second",
                              settings,
                              () -> {
                                entities("second").find(Crate.class, 0).n++;
                                throw new Declined();
                              }));
                });
    assertThat(assertThrows(UnexpectedRollbackException.class, () -> catching.accept(WRITING)))
        .hasMessageContainingAll("second", "REQUIRES_NEW");
    assertThat(counts()).isEqualTo("0 0");
    catching.accept(READING);
    catching.accept(
        method -> method.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRES_NEW));
    assertThat(counts()).isEqualTo("2 0");
  }

  @Test
  void callbacksAndHibernateHearOnlyTheRealOutcome() {
    Runnable listen =
        () -> {
          Crate unloaded = entities("second").getReference(Crate.class, 0);
          stock.update("UPDATE crate SET n = n + 1");
          TransactionSynchronizationManager.registerSynchronization(
              new TransactionSynchronization() {
                @Override
                public void afterCommit() {
                  seen.add("loaded " + unloaded.n());
                }
              });
          // Hibernate updates its second-level cache at the same time.
          EntityManagerFactoryUtils.getTransactionalEntityManager(factory("second"))
              .unwrap(Session.class)
              .getTransaction()
              .registerSynchronization(
                  new Synchronization() {
                    @Override
                    public void beforeCompletion() {}

                    @Override
                    public void afterCompletion(int status) {
                      seen.add((status == Status.STATUS_COMMITTED) + " " + counts());
                    }
                  });
        };
    failThenCommit(
        "first",
        () -> {
          count("first");
          method("second", WRITING, listen);
        },
        "1 1");
    assertThat(seen).containsExactly("false 0 0", "loaded 1", "true 1 1");
  }

  @ParameterizedTest
  @ValueSource(strings = {"router", "lazy"})
  void readsGoToTheReplicaAndWritesCommitTogether(String manager) {
    Runnable where =
        () -> seen.add(jdbc(manager).queryForObject("SELECT current_database()", String.class));
    failThenCommit(
        manager,
        () -> {
          jdbc(manager).update("UPDATE crate SET n = n + 1");
          stock.update("UPDATE crate SET n = n + 1");
        },
        "1 1");
    method(
        manager,
        READING,
        () -> {
          where.run();
          count("second");
        });
    method(
        "second",
        WRITING,
        () -> {
          method(manager, READING, where);
          method(manager, WRITING, where);
        });
    assertThat(seen).containsExactly("other", "other", "orders");
    assertThat(counts()).isEqualTo("1 2");
  }

  @Test
  void aRouterChoosesAgainForEachMethod() {
    failThenCommit(
        "first",
        () -> {
          for (String shard : List.of("orders", "stock", "stock")) {
            Depot.SHARD.set(shard);
            method("shards", WRITING, () -> jdbc("shards").update("UPDATE crate SET n = n + 1"));
          }
        },
        "1 2");
  }

  @Test
  void aManagersSubclassKeepsItsBehaviour() {
    Runnable tenant =
        () ->
            method(
                "tenants",
                WRITING,
                () -> seen.add(jdbc("first").queryForObject("SHOW depot.tenant", String.class)));
    tenant.run();
    method("second", WRITING, tenant);
    inRun(tenant);
    assertThat(seen).containsExactly("north", "north", "north");
  }

  @Test
  void aTransactionOfTheApplicationsOwnMayNotBeLeftOpen() {
    var error =
        assertThrows(
            UnexpectedRollbackException.class,
            () ->
                method(
                    "first",
                    WRITING,
                    () -> {
                      count("first");
                      assertThrows(
                          SQLException.class,
                          () -> {
                            try (Connection connection = stock.getDataSource().getConnection()) {
                              connection.setAutoCommit(false);
                              connection.createStatement().execute("UPDATE crate SET n = 1");
                            }
                          });
                    }));
    assertThat(error).hasStackTraceContaining("without a commit or a rollback");
    assertThat(counts()).isEqualTo("0 0");
  }
}
