package existing.several;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import existing.several.Depot.Crate;
import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import java.util.concurrent.CompletableFuture;
import org.hibernate.Session;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.orm.jpa.EntityManagerFactoryUtils;
import org.springframework.orm.jpa.ExtendedEntityManagerCreator;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** What becomes of entities and their caches in a transaction of another manager. */
class EntitiesTest extends InDepot {
  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void theEntitiesOfOpenInViewAreWrittenByTheirManagersMethod(boolean isReadOnly) {
    inView(() -> {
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
    inView(() -> {
      method("second", WRITING, () -> count("first"));
      count("first");
      inRun(() -> count("first"));
      count("first");
    });
    assertThat(counts()).isEqualTo("4 0");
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
}
