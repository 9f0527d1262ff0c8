package covenant.jta;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import covenant.client.CovenantClient;
import covenant.testing.Servers;
import covenant.v1.DatabaseOuterClass.ReportFailureRequest;
import covenant.v1.DatabaseOuterClass.ReportFailureResponse;
import covenant.v1.FailureServiceGrpc.FailureServiceImplBase;
import io.grpc.Metadata;
import io.grpc.Server;
import io.grpc.ServerCall;
import io.grpc.ServerCallHandler;
import io.grpc.ServerInterceptor;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.StreamObserver;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** The coordinator learns of the failures that no agent sees. */
class FailuresTest {
  private static final int MAX_TRIES = 300;
  private static final Metadata.Key<String> PROGRAM =
      Metadata.Key.of("covenant-program", Metadata.ASCII_STRING_MARSHALLER);

  private final BlockingQueue<String> reports = new LinkedBlockingQueue<>();
  private volatile Optional<String> program;
  private Server server;
  private CovenantClient client;

  /** It answers UNIMPLEMENTED, as an older coordinator does. */
  private final class Noting extends FailureServiceImplBase implements ServerInterceptor {
    @Override
    public <Q, A> ServerCall.Listener<Q> interceptCall(
        ServerCall<Q, A> call, Metadata headers, ServerCallHandler<Q, A> next) {
      program = Optional.ofNullable(headers.get(PROGRAM));
      return next.startCall(call, headers);
    }

    @Override
    public void reportFailure(
        ReportFailureRequest request, StreamObserver<ReportFailureResponse> out) {
      reports.add(request.getDatabase() + " " + request.getCode());
      out.onError(io.grpc.Status.UNIMPLEMENTED.asException());
    }
  }

  @BeforeEach
  void start() throws IOException {
    var loopback = new InetSocketAddress("127.0.0.1", 0);
    var noting = new Noting();
    server = NettyServerBuilder.forAddress(loopback).addService(noting).intercept(noting).build();
    String endpoint = "http://127.0.0.1:" + server.start().getPort();
    client = CovenantClient.builder().endpoint(endpoint).build();
  }

  @AfterEach
  void stop() {
    client.close();
    server.shutdownNow();
  }

  @ParameterizedTest
  @CsvSource(
      delimiter = '|',
      quoteCharacter = '"',
      value = {
        "PGJDBC | | DO $$ BEGIN RAISE 'full' USING ERRCODE = '53100'; END $$ | 53100",
        "MARIADB | | SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1290 | 1290",
        "CONNECTOR_J | | SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1290 | 1290",
        "PGJDBC | | SELECT pg_terminate_backend(pg_backend_pid()) | DATABASE_UNREACHABLE",
        "PGJDBC | k | SELECT 1 | WRONG_DATABASE"
      })
  void onlyTheirCodeIsReported(Shop.Driver driver, String key, String statement, String code)
      throws Exception {
    String orders = key == null ? Shop.ORDERS : Servers.jdbcUrl("OTHER_ORDERS_URL");
    try (Shop shop = new Shop(client, orders, driver.stockUrl, driver.database, 1)) {
      String got = null;
      for (int tries = 0; got == null && tries < MAX_TRIES; tries++) {
        for (String text : List.of("SELECT the_applications_own_error", statement)) {
          assertThrows(
              Exception.class, () -> shop.covenant.run(key, tx -> shop.sql(driver.database, text)));
        }
        got = reports.poll(100, MILLISECONDS);
      }
      assertEquals(driver.database + " " + code, got);
    }
  }

  /** A pool that has started connects in the background, and gives its caller a timeout. */
  @ParameterizedTest
  @CsvSource({
    "PGJDBC, false",
    "PGJDBC, true",
    "MARIADB, false",
    "MARIADB, true",
    "CONNECTOR_J, false",
    "CONNECTOR_J, true"
  })
  void aRefusedLoginIsReportedAndTheCallersErrorStays(Shop.Driver driver, boolean poolStarts)
      throws Exception {
    // PostgreSQL asks for no password here.
    String orders = Shop.ORDERS.replace("user=", "user=x");
    String stock = driver.stockUrl.replace("password=", "password=x");
    try (Shop shop = new Shop(client, orders, stock, null, 1)) {
      for (var pool : shop.pools) {
        pool.setInitializationFailTimeout(poolStarts ? -1 : 1);
        pool.setConnectionTimeout(2_000);
      }
      String got = null;
      for (int tries = 0; got == null && tries < MAX_TRIES; tries++) {
        Shop.assertCode(
            "DATABASE_UNREACHABLE",
            () -> shop.covenant.run(null, tx -> shop.sql(driver.database, "SELECT 1")));
        got = reports.poll(100, MILLISECONDS);
      }
      assertEquals(driver.database + " LOGIN_REFUSED", got);
    }
  }

  @ParameterizedTest
  @CsvSource({
    "shop.Main --password sesame, shop.Main",
    "/srv/caf\u00e9.jar --key=/sesame.jar, caf_.jar",
    "C:\\srv\\shop.jar, shop.jar",
    "'',"
  })
  void aReportNamesTheProgram(String command, String name) {
    String real = System.setProperty("sun.java.command", command);
    try {
      client.reportFailure("orders", "SETUP", Duration.ofSeconds(40));
    } finally {
      System.setProperty("sun.java.command", real);
    }
    assertEquals(Optional.ofNullable(name), program);
  }
}
