package existing.several;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import covenant.jta.Effect;
import covenant.jta.Errors;
import covenant.testing.Servers;
import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.Inheritance;
import jakarta.persistence.InheritanceType;
import java.util.List;
import java.util.function.Consumer;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionTemplate;

/** Statements that MySQL and MariaDB treat specially, beside a second database. */
class MysqlTest extends InDepot {
  @Entity(name = "parcel")
  @Inheritance(strategy = InheritanceType.JOINED)
  static class Parcel {
    @Id int id;
    int weight;
  }

  @Entity(name = "express")
  static class Express extends Parcel {
    int hours;
  }

  private static final Consumer<TransactionTemplate> NESTED =
      method -> method.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);

  @BeforeEach
  void addParcel() {
    Servers.table("stock", "parcel", "(id int PRIMARY KEY, weight int)");
    Servers.table("stock", "express", "(id int PRIMARY KEY, hours int)");
    Servers.sql("stock", "INSERT INTO parcel VALUES (1, 0)");
    Servers.sql("stock", "INSERT INTO express VALUES (1, 0)");
  }

  private void countInStock() {
    stock.update("UPDATE crate SET n = n + 1");
  }

  private void truncate() {
    stock.execute("TRUNCATE express");
  }

  private static void assertRefused(Effect effect, Executable work) {
    var error = assertThrows(RuntimeException.class, work);
    assertThat(Errors.reason(error) + " " + Errors.effect(error))
        .as(error.toString())
        .isEqualTo("ENDED_BY_APPLICATION " + effect);
  }

  /** Hibernate collects the ids in a temporary table, which MySQL allows in no branch. */
  @Test
  void aBulkUpdateOfAJoinedHierarchyCommitsWithAnotherDatabaseOnMariadb() {
    String update = "UPDATE express SET weight = weight + 1, hours = hours + 1 WHERE weight = 0";
    Runnable work =
        () -> {
          entities("second").createQuery(update).executeUpdate();
          count("first");
        };
    if (Servers.sql("stock", "SELECT VERSION()").get(0).contains("MariaDB")) {
      failThenCommit("second", work, "1 0");
    } else {
      assertRefused(Effect.NOTHING, () -> method("second", WRITING, work));
      method("second", WRITING, () -> entities("second").createQuery(update).executeUpdate());
    }
    assertThat(Servers.sql("stock", "SELECT weight + hours FROM parcel JOIN express USING (id)"))
        .containsExactly("2");
  }

  @Test
  void afterTruncateTheOtherDatabaseCanBeRead() {
    method(
        "second",
        WRITING,
        () -> {
          truncate();
          seen.add(jdbc("first").queryForObject("SELECT count(*) FROM crate", Integer.class));
          method("first", READING, () -> seen.add(entities("first").find(Depot.Crate.class, 0).n));
          countInStock();
          seen.add(counts());
        });
    assertThat(seen).containsExactly(1, 0, "0 0");
    assertThat(counts()).isEqualTo("0 1");
    method("first", WRITING, () -> count("first"));
    assertThat(counts()).isEqualTo("1 1");
  }

  @Test
  void afterTruncateAStepThatMustCommitTogetherIsRefusedEvenIfThatIsCaught() {
    List<Runnable> steps =
        List.of(
            () -> jdbc("first").update("UPDATE crate SET n = n + 1"),
            () -> covenant.transaction().emit("TooLate", "{}"),
            () -> covenant.transaction().call(),
            () -> covenant.transaction().claim("too late"));
    for (Runnable step : steps) {
      Runnable work =
          () -> {
            countInStock();
            truncate();
            countInStock();
            assertRefused(Effect.PARTIAL, step::run);
          };
      assertRefused(Effect.PARTIAL, () -> method("second", WRITING, work));
      assertThat(counts()).isEqualTo("0 " + (steps.indexOf(step) + 1));
    }
  }

  @Test
  void aRefusalLeavesNoTableLocked() {
    Runnable work =
        () -> {
          stock.execute("LOCK TABLES crate WRITE");
          try {
            countInStock();
            covenant.transaction().emit("TooLate", "{}");
          } finally {
            stock.execute("UNLOCK TABLES");
          }
        };
    assertRefused(Effect.PARTIAL, () -> method("second", WRITING, work));
    assertThat(Servers.sql("stock", "SHOW OPEN TABLES WHERE In_use > 0 AND `Table` = 'crate'"))
        .isEmpty();
    assertThat(counts()).isEqualTo("0 0");
  }

  @Test
  void aChildCannotCommitByItselfAfterItsParentHas() {
    Runnable child =
        () -> {
          countInStock();
          truncate();
        };
    Runnable work =
        () -> {
          truncate();
          method("second", NESTED, child);
        };
    assertRefused(Effect.PARTIAL, () -> method("second", WRITING, work));
    assertThat(counts()).isEqualTo("0 0");
  }

  @Test
  void aTextThatMayNotReachItsTruncateCommitsNoEarlierWork() {
    Runnable work =
        () -> {
          countInStock();
          stock.execute("BEGIN NOT ATOMIC IF 0 THEN DO 1; TRUNCATE express; END IF; END");
          throw new Declined();
        };
    assertThrows(RuntimeException.class, () -> method("second", WRITING, work));
    assertThat(counts()).isEqualTo("0 0");
  }

  @Test
  void truncateIsRefusedWhereItWouldSplitATransaction() {
    Runnable work =
        () -> {
          countInStock();
          truncate();
        };
    for (Runnable earlier :
        List.<Runnable>of(() -> count("first"), () -> covenant.transaction().emit("Early", "{}"))) {
      Runnable both =
          () -> {
            earlier.run();
            work.run();
          };
      assertRefused(Effect.NOTHING, () -> method("first", WRITING, both));
    }
    assertRefused(
        Effect.NOTHING, () -> method("second", WRITING, () -> method("second", NESTED, work)));
    assertRefused(
        Effect.NOTHING,
        () ->
            covenant.run(
                null,
                transaction -> {
                  method("second", WRITING, work);
                  return null;
                }));
    assertThat(counts()).isEqualTo("0 0");
    assertThat(Servers.sql("stock", "SELECT id FROM express")).containsExactly("1");
  }
}
