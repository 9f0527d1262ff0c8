package covenant.bench;

import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;

/**
 * The process of one side. Narayana allows only one store in a JVM, and in a JVM of its own no side
 * runs on code that was compiled for another, or collects another's garbage.
 */
final class Jvm implements AutoCloseable {
  private static final long EXIT_TIMEOUT_S = 30;

  final Side side;
  private final Process process;

  Jvm(Side side, Options options) throws IOException {
    this.side = side;
    var command = new ArrayList<String>();
    command.add(Path.of(System.getProperty("java.home"), "bin", "java").toString());
    String seata = side.isSeata() ? ":" + seataClient() : "";
    String classes = System.getProperty("java.class.path") + seata;
    command.addAll(List.of("-Xms512m", "-Xmx512m", "-cp", classes));
    // With the usual thresholds, the compiler works for minutes, and longest for the slowest side.
    command.add("-XX:CompileThresholdScaling=0.1");
    command.add("-Djava.library.path=" + Main.variable("BENCH_DIRECTORY"));
    command.add("-Dbench.slowDisk=" + options.switches.contains(Switch.SLOW_DISK));
    command.add("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn");
    command.add("-Dorg.jboss.logging.provider=slf4j");
    options.javaOptions.forEach(option -> command.add(option.replace("SIDE", side.toString())));
    command.addAll(List.of(Callers.class.getName(), side.toString(), "" + options.databases));
    process = new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.INHERIT).start();
  }

  /** The jars of Seata's server would make a client look for the server's settings. */
  private static String seataClient() {
    return Arrays.stream(Main.variable("BENCH_SEATA_CLASSPATH").split(":"))
        .filter(jar -> !jar.contains("/io/seata/") || jar.contains("/seata-all/"))
        .collect(Collectors.joining(":"));
  }

  long pid() {
    return process.pid();
  }

  void openPools(int size) throws IOException {
    ask("pools " + size);
  }

  /** Returns the turn's length, and then the latency of each transfer, in nanoseconds. */
  long[] turn(int callers, Duration length) throws IOException {
    String answer = ask("turn " + callers + " " + length.toNanos());
    return Arrays.stream(answer.split(" ")).mapToLong(Long::parseLong).toArray();
  }

  /** How long its just-in-time compilers have worked so far. */
  Duration compiled() throws IOException {
    return Duration.ofMillis(Long.parseLong(ask("compiled")));
  }

  private String ask(String command) throws IOException {
    process.outputWriter().append(command).append('\n').flush();
    for (String line; (line = process.inputReader().readLine()) != null; ) {
      if (line.startsWith(Callers.ANSWER)) {
        return line.substring(Callers.ANSWER.length());
      }
      System.err.println(side + ": " + line);
    }
    throw new IOException(side + " has failed; its error is above");
  }

  /** The end of its input lets it exit in order, so that a profiler can write its file. */
  @Override
  public void close() throws IOException {
    try {
      process.getOutputStream().close();
    } finally {
      process.onExit().completeOnTimeout(process, EXIT_TIMEOUT_S, TimeUnit.SECONDS).join();
      process.destroyForcibly();
    }
  }
}
