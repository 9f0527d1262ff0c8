package covenant.testing;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import covenant.client.CovenantClient;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;
import java.util.stream.Stream;

/** The servers that the environment names, seen from outside any transaction. */
public final class Servers {
  /** The free ports stay bound without listening, so the kernel gives them to nobody else. */
  private static final List<Socket> RESERVED = new CopyOnWriteArrayList<>();

  private static final Duration TIMEOUT = Duration.ofSeconds(40);
  private static final Duration POLL = Duration.ofMillis(10);
  private static final Map<String, Connection> CONNECTIONS = new HashMap<>();
  private static boolean hasAnswered;

  private Servers() {}

  public static String variable(String name) {
    String value = System.getenv(name);
    if (value == null) {
      fail(name + " is not set; start the servers as participant/java/README.md says");
    }
    return value;
  }

  /**
   * The coordinator's URL, once it has answered. A JVM's first call loads gRPC, which on a busy
   * machine takes longer than a transaction waits.
   */
  public static synchronized String endpoint() {
    String url = variable("COVENANT_ENDPOINT");
    if (!hasAnswered) {
      try (var client = CovenantClient.builder().endpoint(url).build()) {
        client.getDatabase("orders", TIMEOUT);
      }
      hasAnswered = true;
    }
    return url;
  }

  /** The JDBC URL for a variable with an agent's URL. */
  public static String jdbcUrl(String variable) {
    URI url = URI.create(variable(variable));
    String[] login = url.getUserInfo().split(":", 2);
    boolean isPostgres = url.getScheme().startsWith("postgres");
    return "jdbc:%s://%s:%d%s?user=%s%s%s"
        .formatted(
            isPostgres ? "postgresql" : "mariadb",
            url.getHost(),
            url.getPort(),
            url.getPath(),
            login[0],
            login.length > 1 ? "&password=" + login[1] : "",
            isPostgres ? "" : "&allowPublicKeyRetrieval=true&sslMode=DISABLED");
  }

  /** Runs a statement in "orders" or "stock", and returns the first column of its rows. */
  public static synchronized List<String> sql(String database, String text) {
    try {
      if (!CONNECTIONS.containsKey(database) || CONNECTIONS.get(database).isClosed()) {
        String url = jdbcUrl(database.equals("orders") ? "ORDERS_URL" : "STOCK_URL");
        CONNECTIONS.put(database, DriverManager.getConnection(url));
      }
      try (Statement statement = CONNECTIONS.get(database).createStatement()) {
        List<String> values = new ArrayList<>();
        ResultSet rows = statement.execute(text) ? statement.getResultSet() : null;
        while (rows != null && rows.next()) {
          values.add(rows.getString(1));
        }
        return values;
      }
    } catch (SQLException e) {
      throw new IllegalStateException(text, e);
    }
  }

  /** Runs the covenant command against the coordinator, and returns all that it prints. */
  public static String command(String... arguments) {
    List<String> words = new ArrayList<>(List.of(variable("TEST_COMMAND")));
    words.addAll(List.of(arguments));
    try {
      Process process = new ProcessBuilder(words).redirectErrorStream(true).start();
      return new String(process.getInputStream().readAllBytes(), UTF_8);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /** For a server that must keep its port across restarts. */
  public static int freePort() {
    try {
      Socket socket = new Socket();
      RESERVED.add(socket);
      socket.setReuseAddress(true);
      socket.bind(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0));
      return socket.getLocalPort();
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /** A JVM that starts fast, with the class path of this one. */
  public static ProcessBuilder java(String... arguments) {
    String java = Path.of(System.getProperty("java.home"), "bin", "java").toString();
    List<String> words =
        new ArrayList<>(List.of(java, "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"));
    words.addAll(List.of("-cp", System.getProperty("java.class.path")));
    words.addAll(List.of(arguments));
    return new ProcessBuilder(words).redirectErrorStream(true);
  }

  /** Replaces a table. */
  public static void table(String database, String name, String columns) {
    sql(database, "DROP TABLE IF EXISTS " + name);
    sql(database, "CREATE TABLE " + name + " " + columns);
  }

  /** How many transactions are prepared in orders and in stock. */
  public static List<Integer> prepared() {
    return List.of(
        sql("orders", "SELECT gid FROM pg_prepared_xacts").size(),
        sql("stock", "XA RECOVER").size());
  }

  public static void assertNothingPrepared() {
    assertEquals(List.of(0, 0), prepared(), "prepared in orders and in stock");
  }

  public static void awaitNothingPrepared() {
    await("nothing is prepared", () -> prepared().equals(List.of(0, 0)));
  }

  public static void await(String what, BooleanSupplier condition) {
    await(what, condition, () -> 0);
  }

  private static void await(String what, BooleanSupplier condition, LongSupplier uncountedNanos) {
    long until = System.nanoTime() + TIMEOUT.toNanos();
    while (!condition.getAsBoolean()) {
      long late = System.nanoTime() - until;
      if (late > 0 && late > uncountedNanos.getAsLong()) {
        fail("waited " + TIMEOUT + " until " + what);
      }
      LockSupport.parkNanos(POLL.toNanos());
    }
  }

  /**
   * Waits until a new process has written this text. An application needs seconds of CPU time to
   * start, so the time for which it waits for a core does not count against the limit.
   */
  public static void awaitStart(Process process, Path log, String text) {
    await(
        text,
        () -> {
          assertTrue(process.isAlive(), "the process has ended; see " + log);
          try {
            return Files.readString(log).contains(text);
          } catch (IOException e) {
            throw new UncheckedIOException(e);
          }
        },
        () -> queuedNanos(process));
  }

  /** The longest time that one thread has waited for a core, or 0 if the system does not say. */
  private static long queuedNanos(Process process) {
    try (Stream<Path> threads = Files.list(Path.of("/proc/" + process.pid() + "/task"))) {
      return threads.mapToLong(Servers::queuedNanos).max().orElse(0);
    } catch (IOException unknown) {
      return 0;
    }
  }

  private static long queuedNanos(Path thread) {
    try {
      return Long.parseLong(Files.readString(thread.resolve("schedstat")).split(" ")[1]);
    } catch (IOException ended) {
      return 0;
    }
  }
}
