package covenant.client;

import static org.junit.jupiter.api.Assertions.assertEquals;

import com.google.protobuf.ByteString;
import covenant.ledger.v1.Ledger.Direction;
import covenant.ledger.v1.Ledger.GetAccountRequest;
import covenant.ledger.v1.Ledger.Leg;
import covenant.ledger.v1.Ledger.Operation;
import covenant.ledger.v1.LedgerServiceGrpc;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** Real servers on loopback, with their data in one temporary directory. */
final class Servers implements AutoCloseable {
  /** The free ports stay bound without listening, so the kernel gives them to nobody else. */
  private static final List<Socket> RESERVED = new CopyOnWriteArrayList<>();

  /** Long enough for a busy machine. Only a failing test waits that long. */
  static final Duration TIMEOUT = Duration.ofSeconds(40);

  /** A coordinator refuses a directory in memory, and /tmp may be one. */
  final Path directory = Files.createTempDirectory(Path.of("target").toAbsolutePath(), "servers");

  private final List<Process> started = new ArrayList<>();
  private final List<ManagedChannel> channels = new ArrayList<>();

  record Server(Process process, String address) {
    String url() {
      return "http://" + address;
    }

    void kill() {
      process.destroyForcibly().onExit().join();
    }
  }

  Servers() throws IOException {}

  static String variable(String name) {
    String value = System.getenv(name);
    if (value == null) {
      throw new AssertionError(name + " is not set; see participant/java/README.md");
    }
    return value;
  }

  /** A builder that the variables of the test's own environment do not affect. */
  static CovenantClient.Builder client(String endpoint) {
    return new CovenantClient.Builder(Map.of()).endpoint(endpoint).timeout(TIMEOUT);
  }

  /** A session in an empty schema of its own, which {@code DROP SCHEMA} must remove. */
  static java.sql.Connection postgres(String schema) throws SQLException {
    URI url = URI.create(variable("OTHER_ORDERS_URL"));
    String[] login = (url.getUserInfo() + ":").split(":", -1);
    String jdbc = "jdbc:postgresql://%s:%d%s?currentSchema=%s";
    return DriverManager.getConnection(
        jdbc.formatted(url.getHost(), url.getPort(), url.getPath(), schema), login[0], login[1]);
  }

  static void sql(java.sql.Connection db, String sql) throws SQLException {
    try (var statement = db.createStatement()) {
      statement.execute(sql);
    }
  }

  static long count(java.sql.Connection db, String rows) throws SQLException {
    try (var statement = db.createStatement();
        var row = statement.executeQuery("SELECT count(*) FROM " + rows)) {
      row.next();
      return row.getLong(1);
    }
  }

  static String newId() {
    return UUID.randomUUID().toString();
  }

  static int freePort() throws IOException {
    Socket socket = new Socket();
    RESERVED.add(socket);
    socket.setReuseAddress(true);
    socket.bind(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0));
    return socket.getLocalPort();
  }

  static void until(String what, Callable<Boolean> condition) throws Exception {
    long deadline = System.nanoTime() + TIMEOUT.toNanos();
    while (!condition.call()) {
      if (System.nanoTime() - deadline > 0) {
        throw new AssertionError("it did not happen that " + what);
      }
      Thread.sleep(20);
    }
  }

  /** An operation that moves money from alice to bob. */
  static ByteString transfer(long amount) {
    var leg = Leg.newBuilder().setAmount(amount).setCurrency("THB");
    return Operation.newBuilder()
        .addLegs(leg.setAccount("alice").setDirection(Direction.DIRECTION_DEBIT))
        .addLegs(leg.setAccount("bob").setDirection(Direction.DIRECTION_CREDIT))
        .build()
        .toByteString();
  }

  Server coordinator(String name, String more) throws Exception {
    String listen = more.contains("--listen") ? "" : " --listen 127.0.0.1:0";
    return serve("serve --data-dir " + name + listen + " " + more);
  }

  /** Starts ledger-a, where alice has 1,000,000 and bob nothing. */
  Server ledger(String coordinator, String more) throws Exception {
    String accounts = "--open alice=1000000:THB --open bob=0:THB";
    return serve(
        "ledger --name ledger-a --data-dir ledger --listen 127.0.0.1:0 %s --coordinator %s %s"
            .formatted(accounts, coordinator, more));
  }

  long bobsBalance(Server ledger) {
    var bob = GetAccountRequest.newBuilder().setAccount("bob").build();
    return LedgerServiceGrpc.newBlockingStub(channel(ledger))
        .getAccount(bob)
        .getAccount()
        .getPosted();
  }

  ManagedChannel channel(Server server) {
    var channel =
        Grpc.newChannelBuilder(server.address(), InsecureChannelCredentials.create()).build();
    channels.add(channel);
    return channel;
  }

  private Server serve(String arguments) throws Exception {
    Path log = Files.createTempFile(directory, "server", ".log");
    Process process = start(variable("TEST_COMMAND"), arguments, log);
    String ready = process.inputReader().readLine();
    Matcher listen = Pattern.compile("\"listen\":\"([^\"]+)").matcher(ready == null ? "" : ready);
    if (!listen.find()) {
      throw new AssertionError(arguments + " did not start: " + Files.readString(log));
    }
    return new Server(process, listen.group(1));
  }

  void covenant(String arguments) throws Exception {
    run(variable("TEST_COMMAND"), arguments);
  }

  void run(String program, String arguments) throws Exception {
    Path log = Files.createTempFile(directory, "command", ".log");
    assertEquals(0, start(program, arguments, log).waitFor(), Files.readString(log));
  }

  Process start(String program, String arguments, Path log) throws IOException {
    var command = new ArrayList<>(List.of(program));
    command.addAll(List.of(arguments.strip().split(" +")));
    var builder = new ProcessBuilder(command).directory(directory.toFile());
    builder.environment().keySet().removeIf(name -> name.startsWith("COVENANT_"));
    Process process = builder.redirectError(log.toFile()).start();
    started.add(process);
    return process;
  }

  @Override
  public void close() throws IOException {
    channels.forEach(ManagedChannel::shutdownNow);
    started.forEach(process -> process.destroyForcibly().onExit().join());
    try (Stream<Path> files = Files.walk(directory)) {
      for (Path file : files.sorted(Comparator.reverseOrder()).toList()) {
        Files.delete(file);
      }
    }
  }
}
