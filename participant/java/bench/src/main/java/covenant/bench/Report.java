package covenant.bench;

import static java.util.stream.Collectors.joining;

import covenant.bench.Level.Spread;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.StringJoiner;

/** The results of a run, as a table or as JSON. */
record Report(
    List<Level> levels,
    int databases,
    Set<Switch> switches,
    String postgres,
    String java,
    int cores) {
  private static final String ROW = "%9s  %-16s %11s %8s %8s %7s %11s %10s  %s";

  static String format(String form, Object... values) {
    return String.format(Locale.ROOT, form, values);
  }

  String conditions() {
    String more = switches.stream().sorted().map(one -> one.words).collect(joining());
    return format("PostgreSQL %s, Java %s, %d cores for everything%s", postgres, java, cores, more);
  }

  String table() {
    var lines = new StringJoiner("\n", "", "\n");
    lines.add(format("%57s%s", "", "CPU per transfer, in us"));
    Object[] titles =
        "at a time,side,transfers/s,p50 ms,p99 ms,JVM,coordinator,PostgreSQL,covenant / side"
            .split(",");
    lines.add(format(ROW, titles));
    for (Level level : levels) {
      level.turns.keySet().forEach(side -> lines.add(row(level, side)));
      lines.add("");
    }
    lines.add("A ratio is the median of the rounds, with their range.");
    return lines.add(conditions() + ". The sums were right after every turn.").toString();
  }

  private static String row(Level level, Side side) {
    Spread ratio = level.covenantRelativeTo(side);
    return format(
            ROW,
            level.concurrency,
            side,
            format("%,.0f", level.rate(side)),
            format("%.2f", level.latencyMillis(side, 50)),
            format("%.2f", level.latencyMillis(side, 99)),
            Math.round(level.cpuMicrosPerTransfer(side, Cpu::jvm)),
            Math.round(level.cpuMicrosPerTransfer(side, Cpu::coordinator)),
            Math.round(level.cpuMicrosPerTransfer(side, Cpu::postgres)),
            ratio == null
                ? ""
                : format("%.2f (%.2f to %.2f)", ratio.median(), ratio.least(), ratio.most()))
        .stripTrailing();
  }

  String json() {
    var results = new StringJoiner(",\n");
    for (Level level : levels) {
      level.turns.keySet().forEach(side -> results.add(json(level, side)));
    }
    String chosen =
        Arrays.stream(Switch.values())
            .map(one -> format("\"%s\": %b", one.key(), switches.contains(one)))
            .collect(joining(", "));
    return format(
        """
        {"postgres_version": "%s", "java_version": "%s", "cores": %d, "databases": %d,
         %s, "results": [
        %s
        ]}
        """,
        postgres, java, cores, databases, chosen, results);
  }

  private static String json(Level level, Side side) {
    Spread ratio = level.covenantRelativeTo(side);
    return format(
        """
          {"concurrency": %d, "side": "%s", "transfers": %d, "rate": %.1f, "rates_of_rounds": %s,
           "p50_ms": %.3f, "p99_ms": %.3f,
           "cpu_us_per_transfer": {"jvm": %.1f, "coordinator": %.1f, "postgres": %.1f},
           "covenant_ratio": %s}\
        """,
        level.concurrency,
        side,
        level.transfers(side),
        level.rate(side),
        Arrays.stream(level.ratesOfRounds(side)).mapToObj(rate -> format("%.1f", rate)).toList(),
        level.latencyMillis(side, 50),
        level.latencyMillis(side, 99),
        level.cpuMicrosPerTransfer(side, Cpu::jvm),
        level.cpuMicrosPerTransfer(side, Cpu::coordinator),
        level.cpuMicrosPerTransfer(side, Cpu::postgres),
        ratio == null
            ? "null"
            : format(
                "{\"median\": %.3f, \"min\": %.3f, \"max\": %.3f}",
                ratio.median(), ratio.least(), ratio.most()));
  }
}
