package covenant.client;

import static covenant.client.Servers.newId;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import covenant.client.Servers.Server;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.time.Duration;
import java.util.Map;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;

/** Certificates and tokens from `covenant pki`, against a real coordinator. */
class TlsTest {
  private static Servers servers;
  private static Server coordinator;
  private static Server ledger;
  private static String url;

  @BeforeAll
  static void start() throws Exception {
    servers = new Servers();
    for (String command :
        new String[] {
          "init",
          "issue coordinator c1",
          "issue participant ledger-a",
          "issue caller shop",
          "issue caller job --token",
          "issue viewer eye --token",
          "init --dir foreign",
          "issue caller other --dir foreign"
        }) {
      servers.covenant("pki " + command);
    }
    coordinator = servers.coordinator("c1", "--tls-dir pki/coordinator-c1");
    url = "https://" + coordinator.address();
    ledger = servers.ledger(url, "--tls-dir pki/participant-ledger-a");
  }

  @AfterAll
  static void stop() throws Exception {
    servers.close();
  }

  private static Path file(String name) {
    return servers.directory.resolve(name);
  }

  private static CovenantClient.Builder shop() {
    return Servers.client(url).tlsDir(file("pki/caller-shop"));
  }

  private static Outcome pay(CovenantClient client) {
    return client.execute(
        Transaction.withId(newId()).branch("ledger-a", Servers.transfer(1)).build());
  }

  private static void assertCommits(CovenantClient.Builder builder) {
    try (var client = builder.timeout(Servers.TIMEOUT).build()) {
      assertInstanceOf(Outcome.Committed.class, pay(client));
    }
  }

  private static String refusalOf(CovenantClient.Builder builder) {
    try (var client = builder.build()) {
      return assertThrows(RefusedException.class, () -> pay(client)).reason();
    }
  }

  @Test
  void aCertificateAndATokenComeFromTheEnvironment() throws Exception {
    String directory = file("pki/caller-shop").toString();
    var certificate = Map.of("COVENANT_ENDPOINT", url, "COVENANT_TLS_DIR", directory);
    assertCommits(new CovenantClient.Builder(certificate));
    var token =
        Map.of(
            "COVENANT_ENDPOINT", url,
            "COVENANT_TLS_CA", file("pki/ca.crt").toString(),
            "COVENANT_TOKEN", Files.readString(file("pki/caller-job/token")));
    assertCommits(new CovenantClient.Builder(token));
  }

  @Test
  void aKeyInTheOlderFormatOfOpensslWorks() throws Exception {
    servers.run("openssl", "pkey -traditional -in pki/caller-shop/tls.key -out old.key");
    assertTrue(Files.readString(file("old.key")).contains("BEGIN EC PRIVATE KEY"));
    assertCommits(shop().tlsKey(file("old.key")));
  }

  @Test
  void aClientThatStartsBetweenANewCertificateAndItsKeyWaitsForTheKey() throws Exception {
    Files.copy(file("pki/caller-shop/tls.key"), file("new.key"));
    servers.run("mkfifo", "tls.key");
    // Opening a pipe waits for its reader, so exactly the first read gets another key.
    String renew = "exec >tls.key; mv new.key tls.key; cat foreign/caller-other/tls.key";
    Process renewal =
        new ProcessBuilder("sh", "-ec", renew).directory(servers.directory.toFile()).start();
    try {
      assertCommits(shop().tlsKey(file("tls.key")));
    } finally {
      renewal.destroy();
    }
  }

  @Test
  void aChangedTokenIsUsedWithoutARestart() throws Exception {
    Path token = Files.copy(file("pki/viewer-eye/token"), file("changing-token"));
    try (var client = Servers.client(url).tlsCa(file("pki/ca.crt")).tokenFile(token).build()) {
      assertThrows(RefusedException.class, () -> pay(client));
      Files.writeString(token, Files.readString(file("pki/caller-job/token")));
      Servers.until(
          "the new token is used",
          () -> {
            try {
              return pay(client) instanceof Outcome.Committed;
            } catch (RefusedException stillTheViewer) {
              return false;
            }
          });
    }
  }

  @Test
  void aWrongTokenRunsNothing() {
    assertEquals("TOKEN_REFUSED", refusalOf(shop().token("wrong")));
  }

  @Test
  void aForeignCertificateRunsNothing() {
    var foreign = Servers.client(url).tlsDir(file("foreign/caller-other"));
    try (var client = foreign.tlsCa(file("pki/ca.crt")).timeout(Duration.ofSeconds(1)).build()) {
      assertThrows(NotRunException.class, () -> pay(client));
    }
  }

  @Test
  void aServerIsRefusedForItsAuthorityRoleOrRevocation() throws Exception {
    assertEquals("UNKNOWN_AUTHORITY", refusalOf(shop().tlsCa(file("foreign/ca.crt"))));
    assertEquals("WRONG_ROLE", refusalOf(shop().endpoint("https://" + ledger.address())));
    try (var pem = Files.newInputStream(file("pki/coordinator-c1/tls.crt"))) {
      var own = (X509Certificate) CertificateFactory.getInstance("X.509").generateCertificate(pem);
      String line = "revoked " + own.getSerialNumber().toString(16) + "\n";
      assertCommits(shop().accessFile(Files.writeString(file("comment"), "# " + line)));
      Path access = Files.writeString(file("access"), line);
      assertEquals("CERTIFICATE_REVOKED", refusalOf(shop().accessFile(access)));
    }
  }

  @Test
  void aServerIsRefusedForItsHostOrForClearText() throws Exception {
    Server other = servers.coordinator("c2", "--listen 127.0.0.2:0 --tls-dir pki/coordinator-c1");
    assertEquals("WRONG_HOST", refusalOf(shop().endpoint("https://" + other.address())));
    Server clear = servers.coordinator("c3", "");
    assertEquals("NOT_TLS", refusalOf(shop().endpoint("https://" + clear.address())));
  }

  @Test
  void unusableFilesAreReportedAtOnceWithoutTheirSecrets() {
    for (var builder :
        new CovenantClient.Builder[] {
          Servers.client(url),
          shop().tlsKey(file("foreign/caller-other/tls.key")),
          shop().tokenFile(file("missing")),
          shop().token("secret\r\nother: header")
        }) {
      String message = assertThrows(IllegalArgumentException.class, builder::build).getMessage();
      assertTrue(message.startsWith("TLS_FILES: "), message);
      assertFalse(message.contains("secret"), message);
    }
  }
}
