package covenant.bench;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.stream.Stream;

/** CPU time in microseconds, from /proc. It includes the kernel's work for the processes. */
record Cpu(long jvm, long coordinator, long postgres) {
  /** Linux reports these times in hundredths of a second, whatever its own clock rate is. */
  private static final long MICROS_PER_TICK = 10_000;

  static Cpu now(long jvm, Side side) {
    long postgres =
        Stream.of(Main.variable("BENCH_POSTGRES_PIDS").split(" "))
            .flatMap(pid -> ProcessHandle.of(Long.parseLong(pid)).stream())
            .flatMap(postmaster -> Stream.concat(postmaster.children(), Stream.of(postmaster)))
            .mapToLong(process -> of(process.pid()))
            .sum();
    String server = side.isSeata() ? "BENCH_SEATA_PID" : "BENCH_COORDINATOR_PID";
    long coordinator = Long.parseLong(Main.variable(server));
    return new Cpu(of(jvm), of(coordinator), postgres);
  }

  /** The time of a process and of its children that have ended. */
  private static long of(long pid) {
    String stat;
    try {
      stat = Files.readString(Path.of("/proc/" + pid + "/stat"));
    } catch (IOException ended) {
      // Its parent has its time now.
      return 0;
    }
    // After the name come the state and ten more fields, then utime, stime, cutime and cstime.
    String[] fields = stat.substring(stat.lastIndexOf(')') + 2).split(" ");
    long ticks = 0;
    for (int at = 11; at <= 14; at++) {
      ticks += Long.parseLong(fields[at]);
    }
    return ticks * MICROS_PER_TICK;
  }

  Cpu since(Cpu before) {
    return new Cpu(jvm - before.jvm, coordinator - before.coordinator, postgres - before.postgres);
  }
}
