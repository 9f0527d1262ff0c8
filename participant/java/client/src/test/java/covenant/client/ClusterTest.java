package covenant.client;

import static covenant.client.Servers.newId;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;

import covenant.client.Servers.Server;
import covenant.v1.Transaction.ExecuteRequest;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import org.junit.jupiter.api.Test;

/** Two coordinators that share a log on etcd. */
class ClusterTest {
  /** Returns the arguments of a member, up to its name. */
  private static String startEtcd(Servers servers, int leaseMs) throws Exception {
    String etcd = "127.0.0.1:" + Servers.freePort();
    Path log = servers.directory.resolve("etcd.log");
    servers.start(
        "etcd",
        "--data-dir etcd --listen-peer-urls http://127.0.0.1:0 --heartbeat-interval 20"
            + " --election-timeout 200 --listen-client-urls http://"
            + (etcd + " --advertise-client-urls http://" + etcd),
        log);
    Servers.until("etcd is ready", () -> Files.readString(log).contains("ready to serve client"));
    Files.writeString(servers.directory.resolve("config"), "[cluster]\nlease_ms = " + leaseMs);
    return "--init --config config --log etcd://" + etcd + " --name ";
  }

  @Test
  void oneAddressOfABalancerIsEnough() throws Exception {
    try (var servers = new Servers()) {
      // Nothing listens at the advertised address, so the hints are of no use.
      String shared =
          "--advertise http://127.0.0.1:" + Servers.freePort() + " " + startEtcd(servers, 2000);
      Server owner = servers.coordinator("c1", shared + "c1");
      Server standby = servers.coordinator("c2", shared + "c2");
      // After this, gRPC's keep-alive would end the connection without the client's doing.
      Duration beforeKeepAlive = Duration.ofSeconds(14);
      // The lucky client meets the owner first, and so sees no sign of a cluster.
      try (var ownerFirst = new Proxy(owner, standby);
          var standbyFirst = new Proxy(standby, owner);
          var lucky = Servers.client(ownerFirst.url()).timeout(beforeKeepAlive).build();
          var unlucky = Servers.client(standbyFirst.url()).build()) {
        unlucky.subscribe("unlucky").close();
        lucky.subscribe("lucky").close();

        servers.run("kill", "-STOP " + owner.process().pid());
        lucky.subscribe("lucky").close();
        unlucky.subscribe("unlucky").close();
      }
    }
  }

  @Test
  void callsFindTheOwnerAndFollowATakeoverFromAFrozenOne() throws Exception {
    try (var servers = new Servers()) {
      String shared = startEtcd(servers, 3000);
      Server owner = servers.coordinator("c1", shared + "c1");
      Server standby = servers.coordinator("c2", shared + "c2");
      String both = standby.url() + "," + owner.url();
      servers.ledger(both, "");

      ExecuteRequest request =
          Transaction.withId(newId()).branch("ledger-a", Servers.transfer(1)).build();
      try (var ofStandby = Servers.client(standby.url()).build();
          var ofBoth = Servers.client(both).build()) {
        Outcome first = assertInstanceOf(Outcome.Committed.class, ofStandby.execute(request));
        assertInstanceOf(Outcome.Committed.class, ofBoth.execute(request));

        servers.run("kill", "-STOP " + owner.process().pid());
        Outcome again = assertInstanceOf(Outcome.Committed.class, ofBoth.execute(request));
        assertEquals(first.view().getXid(), again.view().getXid());
        assertInstanceOf(Outcome.Committed.class, ofStandby.get(request.getTransactionId()));
      }
    }
  }
}
