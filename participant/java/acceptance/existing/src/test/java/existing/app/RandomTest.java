package existing.app;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import existing.app.Ways.Way;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.hibernate.Session;
import org.junit.jupiter.api.Test;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Random mixtures of all ways and failures. The variable SEED chooses other ones. */
class RandomTest extends OnTwoDatabases {
  private static final int TRANSACTIONS = 120;
  private static final int MAX_STEPS = 5;
  private static final int MAX_DEPTH = 3;

  private final long seed = Long.parseLong(System.getenv().getOrDefault("SEED", "1"));
  private final Random random = new Random(seed);
  private final List<String> steps = new ArrayList<>();

  /** The rows, and the events that a listener must hear, if the transaction commits. */
  private final List<Long> expected = new ArrayList<>();

  private final List<Long> heard = new ArrayList<>();
  private long lastId;
  private Connection early;

  @Test
  void everythingIsThereOrNothingIs() throws SQLException {
    for (int i = 0; i < TRANSACTIONS; i++) {
      boolean fails = random.nextInt(5) < 2;
      boolean isRun = random.nextBoolean();
      steps.add(isRun ? "run" : "method");
      Runnable work =
          () -> {
            work(0);
            if (fails) {
              fail();
            }
          };
      DataSource source = random.nextBoolean() ? ways.pool : ways.stock.getDataSource();
      Throwable error;
      try (Connection connection = source.getConnection()) {
        early = connection;
        error = catchThrowable(isRun ? () -> inRun(work) : () -> inMethod(work));
      }
      if (fails != (error != null)) {
        throw new AssertionError("SEED=" + seed + " " + steps, error);
      }
      assertThat(Stream.concat(rows().stream(), heard.stream()).sorted().toList())
          .as("SEED=%d %s", seed, steps)
          .isEqualTo(fails ? List.of() : expected);
      Stream.of(steps, expected, heard).forEach(List::clear);
      nothingIsLeft();
      empty();
    }
  }

  private void work(int depth) {
    for (int left = 1 + random.nextInt(MAX_STEPS); left > 0; left--) {
      int kind = random.nextInt(depth < MAX_DEPTH ? 10 : 7);
      steps.add(depth + ":" + kind);
      switch (kind) {
        case 0 -> Ways.add(early, newId());
        case 1 -> {
          long id = newId();
          context.publishEvent(new Listeners.AfterCommit(() -> heard.add(id)));
        }
        case 7 -> inMethod(() -> work(depth + 1));
        case 8, 9 -> child(depth + 1);
        default -> {
          Way way = Way.values()[random.nextInt(Way.values().length)];
          steps.add(way.name());
          ways.add(way, newId());
        }
      }
    }
  }

  private long newId() {
    expected.add(++lastId);
    return lastId;
  }

  private void child(int depth) {
    // A child is refused while an EntityManager is in use.
    if (TransactionSynchronizationManager.getResourceMap().values().stream()
        .anyMatch(held ->
            held instanceof EntityManagerHolder open
                && open.getEntityManager().unwrap(Session.class).getStatistics().getEntityCount()
                    > 0)) {
      return;
    }
    int before = expected.size();
    boolean fails = random.nextBoolean();
    Runnable work =
        () -> {
          work(depth);
          if (fails) {
            throw new Declined();
          }
        };
    try {
      if (random.nextBoolean()) {
        inMethod(Propagation.NESTED, work);
      } else {
        covenant
            .transaction()
            .nested(
                "block",
                child -> {
                  work.run();
                  return null;
                });
      }
    } catch (Declined e) {
      steps.add("undone");
      expected.subList(before, expected.size()).clear();
    }
  }

  /** Fails the transaction now, before its commit, or during it. */
  private void fail() {
    int kind = random.nextInt(5);
    steps.add("failure " + kind);
    switch (kind) {
      case 0 -> throw new Declined();
      case 1 -> covenant.transaction().setRollbackOnly();
      case 2 ->
          context.publishEvent(
              new Listeners.BeforeCommit(() -> {
                throw new Declined();
              }));
      case 3 -> {
        ways.add(Way.SECOND_JDBC_TEMPLATE, -1);
        ways.add(Way.SECOND_FACTORY, -1);
      }
      default -> ways.orders.update("INSERT INTO entry VALUES (-1, 'same'), (-2, 'same')");
    }
  }
}
