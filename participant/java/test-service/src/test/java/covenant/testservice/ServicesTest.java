package covenant.testservice;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpServer;
import covenant.jta.Call;
import covenant.jta.Covenant;
import covenant.jta.Joined;
import covenant.jta.http.HttpCalls;
import covenant.spring.CovenantInterceptor;
import covenant.testing.Servers;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.http.client.SimpleClientHttpRequestFactory;
import org.springframework.web.client.ResourceAccessException;
import org.springframework.web.client.RestClient;

/** The filter and the interceptor, in a service that calls itself. */
class ServicesTest {
  private static final List<String> BOTH = List.of("orders", "stock");
  private static final HttpClient HTTP =
      HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
  private static final String FAIL = "{'fail':true}";

  private static ConfigurableApplicationContext service;
  private static String url;

  @BeforeAll
  static void start() throws NoSuchMethodException {
    BOTH.forEach(database -> Servers.table(database, "service_item", "(id int PRIMARY KEY)"));
    Map<String, String> environment = new HashMap<>(System.getenv());
    environment.put("LISTEN", "127.0.0.1:0");
    service = TestService.start(environment);
    url = "http://127.0.0.1:" + service.getEnvironment().getProperty("local.server.port");
    Careless.addTo(service, url);
  }

  @AfterAll
  static void stop() {
    service.close();
  }

  @BeforeEach
  void emptyTables() {
    BOTH.forEach(database -> Servers.sql(database, "DELETE FROM service_item"));
  }

  @AfterEach
  void nothingStaysPrepared() {
    Servers.awaitNothingPrepared();
  }

  private static String insert(String database, int item) {
    return "{'sql':'INSERT INTO service_item VALUES (" + item + ")','on':'" + database + "'}";
  }

  private static String call(String to, String... steps) {
    return "{'call':'" + to + "/join','steps':[" + String.join(",", steps) + "]}";
  }

  private static String swallowed(String step) {
    return "{'swallow':true," + step.substring(1);
  }

  private static HttpRequest.Builder post(String path, String fields, String... steps) {
    String json = ("{" + fields + "'steps':[" + String.join(",", steps) + "]}").replace('\'', '"');
    return HttpRequest.newBuilder(URI.create(url + path))
        .header("content-type", "application/json")
        .POST(HttpRequest.BodyPublishers.ofString(json));
  }

  private static HttpResponse<String> send(HttpRequest.Builder request) throws Exception {
    return HTTP.send(request.build(), HttpResponse.BodyHandlers.ofString());
  }

  private static void assertRun(String wanted, String fields, String... steps) throws Exception {
    String answer = send(post("/run", fields, steps)).body();
    assertTrue(answer.contains(wanted), answer);
  }

  private static void assertItems(String wanted) {
    assertEquals(
        wanted,
        BOTH.stream()
            .map(name -> Servers.sql(name, "SELECT id FROM service_item ORDER BY id"))
            .toList()
            .toString());
  }

  @Test
  void aServiceThatDoesNotSayThatItJoinsRefusesACaller() throws Exception {
    Map<String, String> environment = new HashMap<>(System.getenv());
    environment.put("LISTEN", "127.0.0.1:0");
    try (var other = TestService.application(environment).run()) {
      String its = "http://127.0.0.1:" + other.getEnvironment().getProperty("local.server.port");
      assertRun("JOIN_REFUSED", "", insert("orders", 1), call(its, insert("stock", 1)));
      assertItems("[[], []]");
      assertEquals(
          200,
          send(post("/run", "", insert("stock", 2)).uri(URI.create(its + "/run"))).statusCode());
    }
    assertItems("[[], [2]]");
  }

  @Test
  void aChainOfServicesCommitsOncePerKey() throws Exception {
    String key = "'key':'" + UUID.randomUUID() + "','timeout_ms':20000,";
    String wait = "{'wait':'" + url + "/ready'}";
    String chain =
        call(
            url,
            insert("stock", 1),
            wait,
            call(url, insert("orders", 2), "{'emit':'Taken','data':'{}'}"));
    assertRun("\"committed\"", key, insert("orders", 1), chain, call(url));
    assertRun("\"already_done\"", key, insert("orders", 3));
    assertItems("[[1, 2], [1]]");
  }

  @Test
  void aFailedCallIsDroppedAndAFailedCallerUndoesEverything() throws Exception {
    assertRun("\"failed\"", "", insert("orders", 1), call(url, insert("stock", 1)), FAIL);
    assertItems("[[], []]");
    String failing = swallowed(call(url, call(url, insert("stock", 1)), FAIL));
    assertRun("\"committed\"", "", insert("orders", 1), failing, call(url, insert("stock", 1)));
    assertItems("[[1], [1]]");
  }

  @Test
  void theHotelIsKeptWhileAnAirlineBesideItIsDropped() throws Exception {
    String flight = "{'nested':'flight','steps':[%s,%s]}";
    String full = swallowed(flight.formatted(call(url, insert("stock", 1)), FAIL));
    String free = flight.formatted(insert("orders", 2), call(url, insert("stock", 2)));
    String beside = "{'parallel':[%s],'steps':[%s,%s]}";
    assertRun("\"failed\"", "", beside.formatted(call(url, FAIL), full, free));
    assertItems("[[], []]");
    String trip = beside.formatted(call(url, insert("orders", 3)), full, free);
    assertRun("\"runs\":1", "'lock_timeout_ms':10000,", trip);
    assertItems("[[2, 3], [2]]");
  }

  @Test
  void aServiceThatSwallowsAnErrorGivesNoReceipt() throws Exception {
    String invalid = "{'sql':'INSERT INTO service_item VALUES (NULL)','on':'stock'}";
    assertRun(
        "STATEMENT_FAILED",
        "",
        insert("orders", 1),
        call(url, insert("stock", 1), swallowed(invalid)));
    assertItems("[[], []]");
  }

  @Test
  void aSuccessWithoutAReceiptFailsTheCallerAndARedirectIsNotFollowed() throws Exception {
    HttpServer other = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
    other.createContext(
        "/",
        exchange -> {
          try (exchange) {
            exchange.getResponseHeaders().set("location", url + "/join");
            exchange.sendResponseHeaders(
                exchange.getRequestURI().getPath().startsWith("/moved") ? 307 : 204, -1);
          }
        });
    other.start();
    try {
      String address = "http://127.0.0.1:" + other.getAddress().getPort();
      assertRun("RECEIPT_MISSING", "", insert("orders", 1), swallowed(call(address)));
      assertRun("307 Temporary Redirect", "", call(address + "/moved", insert("stock", 1)));
      assertItems("[[], []]");
    } finally {
      other.stop(0);
    }
  }

  @Test
  void aBadContextIsRefusedAndSoIsACallOutsideATransaction() throws Exception {
    HttpResponse<String> response =
        send(post("/join", "", insert("stock", 1)).header(Call.CONTEXT_HEADER, "1 2"));
    assertEquals(
        List.of(400, "covenant: BAD_CONTEXT\n"), List.of(response.statusCode(), response.body()));
    assertFalse(response.headers().firstValue(Call.RECEIPT_HEADER).isPresent());
    RestClient client =
        RestClient.builder().apply(service.getBean(CovenantInterceptor.class)::applyTo).build();
    assertThrows(
        IllegalStateException.class,
        () -> client.get().uri(url + "/ready").retrieve().toBodilessEntity());
    assertItems("[[], []]");
  }

  @Test
  void aServiceAnswersWithItsBodyAndWith409AfterAConflict() throws Exception {
    Servers.sql("orders", "BEGIN; LOCK service_item");
    try {
      service
          .getBean(Covenant.class)
          .run(
              null,
              transaction -> {
                var joined =
                    HttpCalls.send(
                        transaction, HTTP, post("/join", "", insert("stock", 1)).build());
                assertEquals("joined " + transaction.id(), new String(joined.body(), UTF_8));
                HttpRequest locking =
                    post("/join", "", "{'sql':'LOCK service_item NOWAIT','on':'orders'}").build();
                assertEquals(409, HttpCalls.send(transaction, HTTP, locking).statusCode());
                return null;
              });
    } finally {
      Servers.sql("orders", "ROLLBACK");
    }
    assertItems("[[], [1]]");
  }

  /** Commits whatever the call has added, and returns the response's status and body. */
  private static String callCareless(String how) throws Exception {
    HttpRequest request = post("/careless?how=" + how, "").build();
    var response =
        service
            .getBean(Covenant.class)
            .run(null, transaction -> HttpCalls.send(transaction, HTTP, request))
            .value();
    return response.statusCode() + " " + new String(response.body(), UTF_8).strip();
  }

  @Test
  void aHandledExceptionRollsBackThoughItsStatusIs200() throws Exception {
    assertEquals("500 covenant: REQUEST_FAILED", callCareless("body"));
    assertEquals("500 covenant: REQUEST_FAILED", callCareless("view"));
    assertItems("[[], []]");
  }

  @Test
  void aGatewayMustCallThroughCovenant() throws Exception {
    assertEquals("500 covenant: JOINED_TWICE", callCareless("forward"));
    assertItems("[[], []]");
    assertTrue(callCareless("call").startsWith("200 joined"));
    assertItems("[[1], [1]]");
  }

  @Test
  void aBodyThatBreaksOffIsAnIoErrorButThatOfHeadIsNotMissed() throws Exception {
    Covenant covenant = service.getBean(Covenant.class);
    HttpServer other = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
    other.createContext(
        "/",
        exchange -> {
          try (exchange;
              Joined joined =
                  covenant.join(exchange.getRequestHeaders().getFirst(Call.CONTEXT_HEADER))) {
            exchange.getResponseHeaders().set(Call.RECEIPT_HEADER, joined.prepare());
            exchange.getResponseHeaders().set("content-length", "9");
            if (exchange.getRequestMethod().equals("HEAD")) {
              exchange.sendResponseHeaders(200, -1);
            } else {
              exchange.sendResponseHeaders(200, 9);
              exchange.getResponseBody().write(new byte[2]);
              exchange.getResponseBody().flush();
            }
          }
        });
    other.start();
    RestClient client =
        RestClient.builder()
            .baseUrl("http://127.0.0.1:" + other.getAddress().getPort())
            .requestFactory(new SimpleClientHttpRequestFactory())
            .requestInterceptor(service.getBean(CovenantInterceptor.class))
            .build();
    try {
      covenant.run(
          null,
          transaction -> {
            assertThrows(
                ResourceAccessException.class, () -> client.get().retrieve().toBodilessEntity());
            return client.head().retrieve().toBodilessEntity();
          });
    } finally {
      other.stop(0);
    }
  }
}
