package covenant.jta;

import static covenant.jta.Shop.assertCode;
import static covenant.jta.Shop.assertItems;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import covenant.jta.Shop.Driver;
import covenant.jta.http.HttpCalls;
import covenant.jta.internal.protocol.Global;
import covenant.testing.Servers;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.sql.SQLException;
import java.util.List;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/**
 * The caller's side against a service that misbehaves. The test service's tests cover the filter.
 */
class CallsTest extends WithItems {
  private static final HttpClient HTTP =
      HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();

  private final Shop shop = Driver.PGJDBC.shop();
  private final Shop warehouse = Driver.PGJDBC.shop();
  private final HttpServer server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);

  CallsTest() throws IOException {
    server.createContext("/", this::serve);
    server.start();
  }

  @AfterEach
  void close() {
    server.stop(0);
    shop.close();
    warehouse.close();
  }

  /** Takes item 1 from the stock, and answers as the path says. */
  private void serve(HttpExchange exchange) throws IOException {
    String how = exchange.getRequestURI().getPath();
    try (exchange;
        Joined joined =
            warehouse.covenant.join(exchange.getRequestHeaders().getFirst(Call.CONTEXT_HEADER))) {
      warehouse.insert("stock", 1);
      exchange.getResponseHeaders().set(Call.RECEIPT_HEADER, joined.prepare());
      assertCode("ENDED", () -> warehouse.insert("stock", 2));
      exchange.sendResponseHeaders(
          how.equals("/failing") ? 502 : 200, how.equals("/broken") ? 9 : 2);
      exchange.getResponseBody().write(new byte[2]);
      exchange.getResponseBody().flush();
    } catch (SQLException e) {
      throw new IOException(e);
    }
  }

  private int call(String path) throws IOException, InterruptedException {
    URI url = URI.create("http://127.0.0.1:" + server.getAddress().getPort() + path);
    HttpRequest request =
        HttpRequest.newBuilder(url).POST(HttpRequest.BodyPublishers.noBody()).build();
    return HttpCalls.send(shop.covenant.transaction(), HTTP, request).statusCode();
  }

  @Test
  void failedCallsAreReleasedAndTheRepeatTakesEffectOnce() throws Exception {
    shop.jta.begin();
    shop.insert("orders", 1);
    assertEquals(502, call("/failing"));
    assertThrows(IOException.class, () -> call("/broken"));
    assertEquals(200, call("/"));
    assertItems();
    shop.jta.commit();
    assertItems(1);
  }

  @Test
  void aCallerThatRollsBackReleasesTheServicesWork() throws Exception {
    shop.jta.begin();
    assertEquals(200, call("/"));
    assertEquals(List.of(0, 1), Servers.prepared());
    shop.jta.rollback();
    // This waits for the service's lock, which the sweep would hold beyond the lock timeout.
    shop.insertBoth(1);
    Servers.awaitNothingPrepared();
    assertItems(1);
  }

  @Test
  void aRollbackOfTheRootEndsTheBranchOfALostReceipt() throws Throwable {
    shop.jta.setTransactionTimeout(60);
    shop.jta.begin();
    Call call = shop.covenant.transaction().call();
    receiptOf(call, () -> warehouse.insertBoth(1));
    call.drop(null);
    assertEquals(List.of(1, 1), Servers.prepared());
    shop.jta.rollback();
    // This gives up well before the deadline.
    Servers.awaitNothingPrepared();
    assertItems();
  }

  @Test
  void aMissingOrWrongReceiptAndAnOpenCallFailTheTransaction() throws Throwable {
    shop.assertAborts("CALL_OPEN", () -> shop.covenant.transaction().call());
    shop.assertAborts(
        "RECEIPT_MISSING",
        () -> {
          shop.insertBoth(1);
          assertCode("RECEIPT_MISSING", () -> shop.covenant.transaction().call().accept(null));
        });
    shop.assertAborts(
        "RECEIPT_MISSING",
        () -> {
          Call first = shop.covenant.transaction().call();
          String receipt = receiptOf(first, () -> {});
          first.accept(receipt);
          assertCode("RECEIPT_MISSING", () -> shop.covenant.transaction().call().accept(receipt));
        });
    shop.assertAborts(
        "RECEIPT_REFUSED",
        () -> {
          shop.covenant.transaction().operation("ledger-a", new byte[1]);
          Call call = shop.covenant.transaction().call();
          String receipt =
              receiptOf(
                  call, () -> warehouse.covenant.transaction().operation("ledger-a", new byte[1]));
          assertCode("RECEIPT_REFUSED", () -> call.accept(receipt));
        });
    assertItems();
  }

  private String receiptOf(Call call, Executable work) throws Throwable {
    try (Joined joined = warehouse.covenant.join(call.context())) {
      work.execute();
      return joined.prepare();
    }
  }

  @Test
  void aServiceRefusesABadContextAndAReceiptThatIsTooLarge() throws Throwable {
    shop.jta.begin();
    Call call = shop.covenant.transaction().call();
    Global whole = Global.readContext(call.context()).whole();
    long now = whole.created();
    assertCode("BAD_CONTEXT", () -> warehouse.covenant.join("1 2 3"));
    assertRefused("BAD_CONTEXT", new Global(whole.id(), now, now + 60_001, whole.log()));
    assertRefused("BAD_CONTEXT", new Global(whole.id(), now + 600_000, now + 601_000, whole.log()));
    assertRefused(
        "DEADLINE_EXCEEDED", new Global(whole.id(), now - 40_000, now - 10_000, whole.log()));
    assertRefused("OTHER_LOG", new Global(whole.id(), now, whole.deadline(), "0".repeat(32)));
    assertCode(
        "TOO_LARGE",
        () ->
            receiptOf(
                call,
                () -> {
                  warehouse.insertBoth(1);
                  warehouse.covenant.transaction().emit("Large", "1".repeat(5_000));
                }));
    assertItems();
  }

  private void assertRefused(String code, Global whole) {
    assertCode(code, () -> warehouse.covenant.join(whole.writeContext("0".repeat(16))));
  }

  @Test
  void closingACallBeforeItsEndFailsTheTransaction() throws Throwable {
    shop.assertAborts(
        "CALL_OPEN",
        () -> {
          shop.insertBoth(1);
          shop.covenant.transaction().call().close();
        });
    shop.jta.begin();
    shop.insertBoth(2);
    try (Call call = shop.covenant.transaction().call()) {
      call.drop(null);
    }
    shop.jta.commit();
    assertItems(2);
  }
}
