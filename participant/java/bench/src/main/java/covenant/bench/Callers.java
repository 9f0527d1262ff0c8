package covenant.bench;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.management.ManagementFactory;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;
import java.util.stream.LongStream;

/**
 * The main class of one side's JVM. It reads {@code pools SIZE}, {@code turn CALLERS NANOS} or
 * {@code compiled} from its input, and answers each with one line. A transfer that fails ends the
 * process.
 */
public final class Callers {
  /** Begins an answer, because the libraries print lines of their own. */
  static final String ANSWER = "answer:";

  private final ExecutorService threads = Executors.newCachedThreadPool();
  private final Application application;
  private final int databases;

  private Callers(Application application, int databases) {
    this.application = application;
    this.databases = databases;
  }

  /** The arguments are the side's name and the number of databases. */
  public static void main(String[] arguments) throws Exception {
    // The threads of a transaction manager would keep the process alive.
    Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
      error.printStackTrace();
      Runtime.getRuntime().halt(1);
    });
    Path log = Files.createDirectory(Path.of(Main.variable("BENCH_DIRECTORY"), arguments[0]));
    int databases = Integer.parseInt(arguments[1]);
    var callers = new Callers(Side.named(arguments[0]).start(log, databases), databases);
    var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    for (String line; (line = input.readLine()) != null; ) {
      System.out.println(ANSWER + callers.obey(line.split(" ")));
    }
    System.exit(0);
  }

  private String obey(String[] command) throws Exception {
    if (command[0].equals("compiled")) {
      return "" + ManagementFactory.getCompilationMXBean().getTotalCompilationTime();
    }
    int count = Integer.parseInt(command[1]);
    if (command[0].equals("turn")) {
      return turn(count, Long.parseLong(command[2]));
    }
    application.closePools();
    application.openPools(databases, count);
    return "";
  }

  /** Returns the turn's length, and then the latency of each transfer, in nanoseconds. */
  private String turn(int callers, long nanos) throws Exception {
    long began = System.nanoTime();
    int accountsEach = Databases.ACCOUNTS / callers;
    List<Callable<LongStream>> work = new ArrayList<>();
    for (int caller = 0; caller < callers; caller++) {
      int first = caller * accountsEach;
      work.add(() -> call(first, accountsEach, began + nanos));
    }
    List<Future<LongStream>> results = threads.invokeAll(work);
    var answer = new StringBuilder().append(System.nanoTime() - began);
    for (Future<LongStream> latencies : results) {
      latencies.get().forEach(latency -> answer.append(' ').append(latency));
    }
    return answer.toString();
  }

  private LongStream call(int firstAccount, int accounts, long until) {
    LongStream.Builder latencies = LongStream.builder();
    long now = System.nanoTime();
    do {
      long began = now;
      try {
        application.transfer(firstAccount + ThreadLocalRandom.current().nextInt(accounts));
      } catch (Exception failed) {
        // The other callers might wait forever for this one's connections.
        Thread.getDefaultUncaughtExceptionHandler().uncaughtException(null, failed);
      }
      now = System.nanoTime();
      latencies.add(now - began);
    } while (until - now > 0);
    return latencies.build();
  }
}
