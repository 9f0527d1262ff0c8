package existing.several;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertThrows;

import covenant.testing.Servers;
import existing.several.Depot.Crate;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.CannotCreateTransactionException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.support.TransactionTemplate;

/** Methods of different managers call each other, and differ from before only in their commit. */
class ManagersTest extends InDepot {
  @ParameterizedTest
  @ValueSource(strings = {"first", "second", "router", "lazy"})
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

  @Test
  void aManagerThatSetsATenantCommitsWithOtherDatabasesAndLendsItToNoOtherManager() {
    Runnable own = () -> jdbc("first").execute("UPDATE crate SET n = n + 1");
    failThenCommit(
        "tenants",
        () -> List.<Runnable>of(own, () -> count("second")).forEach(Runnable::run),
        "1 1");
    Runnable plain = () -> entities("first").createQuery("FROM crate", Crate.class).getResultList();
    assertThatThrownBy(() -> method("tenants", WRITING, () -> method("first", WRITING, plain)))
        .hasStackTraceContaining("depot.tenant is 'north'");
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
