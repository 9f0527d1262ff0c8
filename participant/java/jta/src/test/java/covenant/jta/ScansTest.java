package covenant.jta;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import covenant.jta.internal.protocol.Directory;
import covenant.jta.internal.protocol.Global;
import covenant.jta.internal.protocol.XaId;
import covenant.jta.internal.xa.Addresses;
import covenant.testing.Servers;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import javax.transaction.xa.XAException;
import javax.transaction.xa.Xid;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** What the scans of an XA resource touch, and what operators see of them. */
@Timeout(90)
class ScansTest {
  private final Covenant covenant = Covenant.builder(Shop.CLIENT).build();

  /** A branch of Narayana, whose format id this is. */
  private record Narayanas(
      int getFormatId, byte[] getGlobalTransactionId, byte[] getBranchQualifier) implements Xid {}

  @AfterEach
  void close() {
    covenant.close();
  }

  /** The id of a branch whose transaction began this long ago, and had 1 ms. */
  private XaId overdue(String resource, long ageMs) {
    Directory.Entry entry = covenant.setup.directory.lookUp(resource, 10_000);
    long created = entry.msAt(System.nanoTime()) - ageMs;
    return new Global(Global.newId(created), created, created + 1, entry.log())
        .xaId(Global.tag(resource), "ffffff000001");
  }

  @Test
  void onlyItsOwnDecidedBranchesAreTouchedAndAnOperatorResolvesTheRest() {
    Scripted broker = new Scripted(covenant, "shared");
    XaId dead = overdue("shared", 10);
    XaId beforeTheLog = overdue("shared", 86_400_000);
    Xid narayanas =
        new Narayanas(131_077, dead.getGlobalTransactionId(), dead.getBranchQualifier());
    String otherTag = dead.bqual().replace(Global.tag("shared"), Global.tag("other"));
    Xid ofOtherName = new XaId(dead.gtrid(), otherTag, 0, "");
    broker.prepared.addAll(Set.of(dead, beforeTheLog, narayanas, ofOtherName));
    Servers.await("the dead one is gone", () -> !broker.prepared.contains(dead));
    assertEquals("rollback", broker.takeCalls());

    String listed = Servers.command("in-doubt", "--participant", "shared");
    assertTrue(listed.matches("(?s).*UNDECIDED.*foreign, never touched.*131077:.*"), listed);
    String status = Servers.command("status");
    assertTrue(status.matches("(?s).*shared +XA resource, not proven +yes.*"), status);
    String resolved =
        Servers.command(
            "branch", "resolve", beforeTheLog.toString(), "--commit", "--reason=a test", "--yes");
    assertEquals(Set.of(narayanas, ofOtherName), broker.prepared, resolved);
    assertEquals("commit", broker.takeCalls());
  }

  @Test
  void aScanDoesNotEraseWhatAnotherBrokerOfItsNameHasListed() {
    XaId left;
    try (Covenant first = Covenant.builder(Shop.CLIENT).build()) {
      Scripted other = new Scripted(covenant, "twice", "tcp://other:61616");
      left = overdue("twice", 86_400_000);
      new Scripted(first, "twice", "tcp://one:61616").prepared.add(left);
      XaId own = overdue("twice", 86_400_000);
      other.prepared.add(own);
      Servers.await("both are shown", () -> isShown(left, own));
    }
    assertTrue(isShown(left));
    Servers.command("participant", "retire", "twice", "--reason=a test", "--yes");
    assertFalse(isShown(left));
  }

  private static boolean isShown(XaId... ids) {
    String shown = Servers.command("branch", "list", "-o", "json");
    return Stream.of(ids).allMatch(id -> shown.contains(id.toString()));
  }

  @ParameterizedTest
  @CsvSource(
      delimiter = ' ',
      value = {
        "tcp://Broker:61616?password=a,b:1 broker:61616",
        "failover:(ssl://b:1?x=y,ssl://a:2)?randomize=false a:2,b:1",
        "(tcp://[::1]:1,tcp://b:2) [::1]:1,b:2",
        "amqp://user:12,pass/word@host host",
        "amqp://user:12?word@host ''",
        "jdbc:sqlserver://db:1433;password=x@secret ''",
        "jdbc:oracle:thin:user/secret@db:1521:sid db:1521",
        "jdbc:mysql://(host=h,password=p@secret)/db ''",
        "jdbc:mysql://(host=h,password=p,secret)/db ''",
        "jdbc:postgresql://h/a?user=u h/a",
        "jdbc:h2:mem:test ''"
      })
  void onlyTheServersOfAUrlAreSent(String url, String address) {
    assertEquals(address, Addresses.of(url));
  }

  @Test
  void aScanThatThrowsOrHangsIsShownAndALaterOneWorks() {
    Scripted broker = new Scripted(covenant, "ailing");
    XaId dead = overdue("ailing", 10);
    CountDownLatch never = new CountDownLatch(1);
    AtomicInteger calls = new AtomicInteger();
    broker.instead.put(
        "recover",
        () -> {
          if (calls.incrementAndGet() > 1) {
            never.await();
          }
          throw new XAException(XAException.XAER_RMFAIL);
        });
    broker.prepared.add(dead);
    Servers.await("the error is shown", () -> Servers.command("status").contains("XAER_RMFAIL"));
    Servers.await("the next call hangs", () -> calls.get() > 1);
    String hung = "a replica cannot list its branches: recover() has not returned within 10 s";
    Servers.await("the hang is shown", () -> Servers.command("status").contains(hung));
    broker.instead.clear();
    Servers.await("the branch is rolled back", broker.prepared::isEmpty);
    assertFalse(Servers.command("status").contains(hung));
    never.countDown();
  }
}
