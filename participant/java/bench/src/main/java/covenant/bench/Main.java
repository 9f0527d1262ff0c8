package covenant.bench;

import covenant.bench.Level.Turn;
import java.io.IOException;
import java.nio.file.Files;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Locale;

/** Lets the sides take turns, on the servers that the script {@code run} has started. */
public final class Main {
  /** Covenant's proofs and Seata's undo rows are deleted once a second. That counts as CPU time. */
  private static final long MAX_AFTERMATH_MS = 1_200;

  /** Enough callers to keep the code hot, and few enough to leave CPU time to the compiler. */
  private static final int WARM_UP_CALLERS = 4;

  private static final Duration WARM_UP_STEP = Duration.ofSeconds(3);

  private final Options options;
  private final Databases databases;
  private final List<Jvm> jvms = new ArrayList<>();

  private Main(Options options, Databases databases) {
    this.options = options;
    this.databases = databases;
  }

  /** Exits with 2 after a bad argument, and with 1 if a transfer or a check fails. */
  public static void main(String[] arguments) throws InterruptedException {
    Locale.setDefault(Locale.ROOT);
    if (List.of(arguments).contains("--help")) {
      System.out.print(Options.USAGE);
      return;
    }
    try {
      report(new Options(arguments));
    } catch (IllegalArgumentException | IllegalStateException | IOException | SQLException error) {
      System.err.println("error: " + error);
      System.exit(error instanceof IllegalArgumentException ? 2 : 1);
    }
  }

  static String variable(String name) {
    String value = System.getenv(name);
    if (value == null) {
      throw new IllegalArgumentException(name + " is not set; start participant/java/bench/run");
    }
    return value;
  }

  private static void report(Options options)
      throws IOException, SQLException, InterruptedException {
    try (var databases = new Databases(options.databases)) {
      List<Level> levels = new Main(options, databases).measure();
      var report =
          new Report(
              levels,
              options.databases,
              options.switches,
              databases.version(),
              System.getProperty("java.version"),
              Runtime.getRuntime().availableProcessors());
      System.out.print(options.isJson ? report.json() : report.table());
      if (options.plot != null) {
        Files.writeString(options.plot, Plot.svg(report));
      }
    }
  }

  private List<Level> measure() throws IOException, SQLException, InterruptedException {
    try {
      for (Side side : options.sides) {
        System.err.println("warming up " + side);
        var jvm = new Jvm(side, options);
        jvms.add(jvm);
        jvm.openPools(Math.min(WARM_UP_CALLERS, options.pool));
        warmUp(jvm, WARM_UP_CALLERS);
      }
      var levels = new ArrayList<Level>();
      for (int concurrency : options.concurrencies) {
        levels.add(level(concurrency));
      }
      return levels;
    } finally {
      for (Jvm jvm : jvms) {
        jvm.close();
      }
    }
  }

  /** A compiler that is still at work would take half of a JVM's CPU time. */
  private void warmUp(Jvm jvm, int callers) throws IOException, SQLException {
    Duration step = options.warmUp.compareTo(WARM_UP_STEP) < 0 ? options.warmUp : WARM_UP_STEP;
    for (long left = options.warmUp.dividedBy(step); left > 0; left--) {
      Duration before = jvm.compiled();
      databases.check(jvm.turn(callers, step).length - 1);
      if (jvm.compiled().minus(before).compareTo(step.dividedBy(20)) < 0) {
        return;
      }
    }
    System.err.println("the compiler of " + jvm.side + " is still at work; raise --warm-up");
  }

  private Level level(int concurrency) throws IOException, SQLException, InterruptedException {
    System.err.println(concurrency + " at a time: warming up the new connections");
    for (Jvm jvm : jvms) {
      jvm.openPools(Math.min(concurrency, options.pool));
      warmUp(jvm, concurrency);
    }
    var level = new Level(concurrency);
    for (int round = 0; round < options.rounds; round++) {
      System.err.printf("%d at a time, round %d:", concurrency, round + 1);
      // Every side comes first in turn, and does not always follow the same one.
      var order = new ArrayList<>(jvms);
      Collections.rotate(order, -round);
      if (round % 2 == 1) {
        Collections.reverse(order.subList(1, order.size()));
      }
      for (Jvm jvm : order) {
        Turn turn = turn(jvm, concurrency, options.turn);
        level.add(jvm.side, turn);
        System.err.printf(" %s %.0f/s", jvm.side, turn.rate());
      }
      System.err.println();
    }
    return level;
  }

  private Turn turn(Jvm jvm, int callers, Duration length)
      throws IOException, SQLException, InterruptedException {
    Cpu before = Cpu.now(jvm.pid(), jvm.side);
    long[] answer = jvm.turn(callers, length);
    // The check comes at once, so that it would catch a side that answers before it has committed.
    databases.check(answer.length - 1);
    if ((jvm.side == Side.COVENANT || jvm.side == Side.SEATA_AT) && options.databases > 1) {
      Thread.sleep(Math.min(length.toMillis(), MAX_AFTERMATH_MS));
    }
    Cpu used = Cpu.now(jvm.pid(), jvm.side).since(before);
    return new Turn(answer[0], Arrays.copyOfRange(answer, 1, answer.length), used);
  }
}
