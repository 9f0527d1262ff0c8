package covenant.bench;

import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.EnumSet;
import java.util.List;
import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** The command line. */
final class Options {
  /** The script `run` gives PostgreSQL room for this many connections in each pool. */
  static final int MAX_CONCURRENCY = 128;

  private static final int MAX_ROUNDS = 100;

  static final String USAGE =
      """
      Usage: participant/java/bench/run [OPTIONS]

      Runs the same transfer over PostgreSQL databases through several transaction managers.

        --databases N        2 or 3, with an UPDATE in each; 1 runs Spring Boot with and without Covenant; default: 2
        --slow-disk          makes every fsync of every process take 1 ms more
        --apart              does the same to every round trip too, and gives each database its own server
        --standbys           gives each PostgreSQL server a synchronous standby
        --attest             lets Covenant's agents vote on attestations that are up to 100 ms old
        --sides LIST         of covenant, narayana-journal, narayana-file, atomikos, seata-xa, seata-at and
                             bare, or with one database of covenant and spring; default: all but Seata,
                             whose server listens on every interface
        --concurrency LIST   how many transfers run at a time, at most 128; default: 1,16,64
        --pool N             the most connections in each pool; default: one for each caller
        --rounds N           how many turns each side has at each concurrency; default: 5
        --turn TIME          the length of a turn, such as 500ms; default: 3s
        --warm-up TIME       the longest wait for a JVM's compiler to come to rest; default: 60s
        --java-option TEXT   an option for each side's JVM, in which SIDE stands for the side's name;
                             may be repeated. -D overrides a setting of the other managers.
        -o, --output FORMAT  table or json; default: table
        --plot FILE          also write a bar chart as SVG

      COVENANT_BIN names the covenant command; the default is the one on the PATH. The data is kept
      under TMPDIR, or else /var/tmp. BENCH_BUILD=false uses the last build.
      """;

  int databases = 2;
  final Set<Switch> switches = EnumSet.noneOf(Switch.class);
  List<Side> sides = List.of();
  List<Integer> concurrencies = List.of(1, 16, 64);
  int pool = MAX_CONCURRENCY;
  int rounds = 5;
  Duration turn = Duration.ofSeconds(3);
  Duration warmUp = Duration.ofSeconds(60);
  final List<String> javaOptions = new ArrayList<>();
  boolean isJson;
  Path plot;

  Options(String... arguments) {
    for (int at = 0; at < arguments.length; at++) {
      if (Switch.of(arguments[at]) != null) {
        switches.add(Switch.of(arguments[at]));
      } else if (at + 1 == arguments.length) {
        throw new IllegalArgumentException(arguments[at] + " has no value; see --help");
      } else {
        set(arguments[at], arguments[++at]);
      }
    }
    if (switches.contains(Switch.APART)) {
      switches.add(Switch.SLOW_DISK);
    }
    List<Side> suited = Arrays.stream(Side.values()).filter(one -> one.suits(databases)).toList();
    if (!suited.containsAll(sides)) {
      throw new IllegalArgumentException(
          "--databases is " + databases + ", so give some of " + suited);
    }
    sides = sides.isEmpty() ? suited.stream().filter(one -> !one.isSeata()).toList() : sides;
  }

  private void set(String flag, String value) {
    List<String> list = Arrays.asList(value.split(",", -1));
    switch (flag) {
      case "--sides" -> sides = list.stream().map(Side::named).distinct().sorted().toList();
      case "--concurrency" ->
          concurrencies = list.stream().map(one -> number(flag, one, MAX_CONCURRENCY)).toList();
      case "--databases" -> databases = number(flag, value, Databases.NAMES.size());
      case "--pool" -> pool = number(flag, value, MAX_CONCURRENCY);
      case "--rounds" -> rounds = number(flag, value, MAX_ROUNDS);
      case "--turn" -> turn = time(flag, value);
      case "--warm-up" -> warmUp = time(flag, value);
      case "--java-option" -> javaOptions.add(value);
      case "--plot" -> plot = Path.of(value).toAbsolutePath();
      case "-o", "--output" -> {
        isJson = value.equals("json");
        if (!isJson && !value.equals("table")) {
          throw new IllegalArgumentException(flag + " is '" + value + "'; give table or json");
        }
      }
      default -> throw new IllegalArgumentException(flag + " is not an option; see --help");
    }
  }

  private static int number(String flag, String text, int most) {
    if (!text.matches("[1-9]\\d{0,5}") || Integer.parseInt(text) > most) {
      throw new IllegalArgumentException(flag + " is '" + text + "'; give 1 to " + most);
    }
    return Integer.parseInt(text);
  }

  private static Duration time(String flag, String text) {
    Matcher time = Pattern.compile("([1-9]\\d{0,3})(ms|s)").matcher(text);
    if (!time.matches()) {
      throw new IllegalArgumentException(flag + " is '" + text + "'; give 1 to 9999 with ms or s");
    }
    long count = Long.parseLong(time.group(1));
    return time.group(2).equals("s") ? Duration.ofSeconds(count) : Duration.ofMillis(count);
  }
}
