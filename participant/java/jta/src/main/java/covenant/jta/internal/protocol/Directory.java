package covenant.jta.internal.protocol;

import static java.lang.System.Logger.Level.DEBUG;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import covenant.client.CovenantClient;
import covenant.client.CovenantException;
import covenant.client.RefusedException;
import covenant.jta.AbortedException;
import covenant.jta.TransactionAbortedException;
import covenant.jta.internal.support.Background;
import covenant.v1.DatabaseOuterClass.GetDatabaseResponse;
import covenant.v1.ResourceOuterClass.ScanResourceRequest;
import covenant.v1.ResourceOuterClass.ScanResourceResponse;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import java.util.function.Predicate;
import java.util.regex.Pattern;

/**
 * Caches what the coordinator says about each database and XA resource, and tells the time by its
 * clock.
 */
public final class Directory {
  private static final Duration LOOK_UP_TIMEOUT = Duration.ofSeconds(10);
  private static final Duration RENEWAL_TIMEOUT = Duration.ofSeconds(1);

  /** How long an answer, or the lack of one, counts. It is short, because clocks may be set. */
  private static final Duration RENEWAL_PAUSE = Duration.ofSeconds(5);

  /** An answer that is used within this time before its renewal is renewed in the background. */
  private static final Duration AHEAD = Duration.ofSeconds(2);

  /** The pause between two tries in the background, while there is no answer at all. */
  private static final Duration ASKING_PAUSE = Duration.ofMillis(500);

  /** How long a transaction that may never need the coordinator waits for its answer. */
  private static final Duration GUESS_TIMEOUT = Duration.ofSeconds(2);

  /** Replaces GUESS_TIMEOUT the first time, when the JVM still has to load gRPC's classes. */
  private static final Duration FIRST_GUESS_TIMEOUT = Duration.ofSeconds(5);

  /** One answer of GetDatabase. {@code received} and {@code renewAt} are by System.nanoTime. */
  public record Entry(String log, String identity, long thenMs, long received, long renewAt) {
    /** The coordinator's time at a moment. The local wall clock may be far off. */
    public long msAt(long nanoTime) {
      return thenMs + NANOSECONDS.toMillis(nanoTime - received);
    }
  }

  private static final Pattern OID = Pattern.compile("[1-9][0-9]{0,9}");

  /** The roles of the agents that want attestations. */
  private final Map<String, String> roles = new ConcurrentHashMap<>();

  private final CovenantClient client;
  private final Map<String, Entry> entries = new ConcurrentHashMap<>();

  private final Background background;
  private final Predicate<String> isResource;
  private final AtomicBoolean isAsking = new AtomicBoolean();
  private volatile Duration guessTimeout = FIRST_GUESS_TIMEOUT;
  private volatile long guessAt = System.nanoTime();

  public Directory(CovenantClient client, Background background, Predicate<String> isResource) {
    this.isResource = isResource;
    this.client = client;
    this.background = background;
  }

  /** The last answer about a database, or null. */
  public Entry cached(String database) {
    return entries.get(database);
  }

  /** The name of a database that has an answer, or null. */
  public String known() {
    return entries.keySet().stream().findAny().orElse(null);
  }

  /** Drops all answers, because whatever outdated one has probably outdated the others. */
  public void forget() {
    entries.clear();
  }

  /** An answer about any database, for its log and its time. It is null if none comes soon. */
  public Entry guess(String database, long leftMs) {
    String known = entries.containsKey(database) ? database : known();
    long began = System.nanoTime();
    Duration timeout = Duration.ofMillis(Math.min(leftMs, guessTimeout.toMillis()));
    try {
      if (known != null) {
        return lookUp(known, timeout.toMillis());
      }
      return began - guessAt < 0 ? null : askOnce(database, timeout);
    } catch (AbortedException | CovenantException e) {
      guessTimeout = GUESS_TIMEOUT;
      if (System.nanoTime() - began >= timeout.toNanos() / 2) {
        guessAt = System.nanoTime() + RENEWAL_PAUSE.toNanos();
      }
      keepAsking(database);
      return null;
    }
  }

  /**
   * Asks in the background until there is an answer, because a transaction that begins in MySQL
   * without one cannot become global.
   */
  public void keepAsking(String database) {
    if (isAsking.compareAndSet(false, true)) {
      background.repeat(() -> askAgain(database), ASKING_PAUSE);
    }
  }

  /** Returns whether another try is needed. */
  private boolean askAgain(String database) {
    try {
      if (entries.isEmpty()) {
        askOnce(database, LOOK_UP_TIMEOUT);
      }
    } catch (CovenantException e) {
      if (!isFinal(e)) {
        return true;
      }
    }
    isAsking.set(false);
    return false;
  }

  private static boolean isFinal(CovenantException error) {
    return error instanceof RefusedException refused && !refused.isTransient();
  }

  /** Asks without repeating a call that fails at once, so a stopped coordinator costs no time. */
  public Entry askOnce(String database, Duration timeout) {
    return isResource.test(database)
        ? keep(database, client.scanResourceOnce(withoutScan(database), timeout))
        : describe(database, false, timeout);
  }

  private Entry ask(String database, Duration timeout) {
    return isResource.test(database)
        ? keep(database, client.scanResource(withoutScan(database), timeout))
        : describe(database, true, timeout);
  }

  private Entry describe(String database, boolean repeats, Duration timeout) {
    Consumer<String> role = header -> noteRole(database, header);
    return keep(database, client.getDatabase(database, repeats, timeout, role));
  }

  /** Takes the header of an answer about a database, which may be null. */
  private void noteRole(String database, String role) {
    roles.compute(
        database, (name, old) -> role != null && OID.matcher(role).matches() ? role : null);
  }

  /** The role of a database's agent if it wants attestations, and else null. */
  public String attestedRole(String database) {
    return roles.get(database);
  }

  private static ScanResourceRequest withoutScan(String resource) {
    return ScanResourceRequest.newBuilder().setResource(resource).build();
  }

  /** What the coordinator says about a database. It must name {@code log}, unless that is null. */
  public Entry lookUp(String database, String log, long leftMs) {
    Entry entry = lookUp(database, leftMs);
    if (log != null && !log.equals(entry.log())) {
      forget();
      entry = lookUp(database, leftMs);
    }
    if (log != null && !log.equals(entry.log())) {
      String why =
          "the transaction names another log than the coordinator's; give all of its services the"
              + " same coordinator";
      throw new TransactionAbortedException("OTHER_LOG", why);
    }
    return entry;
  }

  public Entry lookUp(String database, long leftMs) {
    Entry old = entries.get(database);
    if (old != null) {
      long now = System.nanoTime();
      if (now + AHEAD.toNanos() - old.renewAt < 0) {
        return old;
      }
      Entry paused =
          new Entry(old.log, old.identity, old.thenMs, old.received, now + RENEWAL_PAUSE.toNanos());
      if (!entries.replace(database, old, paused)) {
        return old;
      }
      // A renewal ahead of time keeps the transactions of a busy application from waiting.
      if (now - old.renewAt < 0 && background.start(() -> renew(database)) != null) {
        return old;
      }
    }
    long timeoutMs = Math.min(leftMs, (old == null ? LOOK_UP_TIMEOUT : RENEWAL_TIMEOUT).toMillis());
    try {
      Duration timeout = Duration.ofMillis(timeoutMs);
      return old == null ? ask(database, timeout) : askOnce(database, timeout);
    } catch (CovenantException e) {
      if (old != null) {
        return old;
      }
      String why = "the coordinator gave no answer about " + database + ": " + e.getMessage();
      throw isFinal(e)
          ? AbortedException.refused((RefusedException) e)
          : new TransactionAbortedException("COORDINATOR_UNREACHABLE", why, e);
    }
  }

  private void renew(String database) {
    try {
      askOnce(database, RENEWAL_TIMEOUT);
    } catch (CovenantException e) {
      Background.LOG.log(DEBUG, "the old answer about " + database + " is kept", e);
    }
  }

  public Entry keep(String resource, ScanResourceResponse answer) {
    var about = GetDatabaseResponse.newBuilder().setLog(answer.getLog()).setNow(answer.getNow());
    return keep(resource, about.build());
  }

  private Entry keep(String database, GetDatabaseResponse answer) {
    Entry entry = entryOf(answer);
    entries.put(database, entry);
    guessTimeout = GUESS_TIMEOUT;
    return entry;
  }

  private static Entry entryOf(GetDatabaseResponse answer) {
    long now = System.nanoTime();
    return new Entry(
        Global.hex(answer.getLog().getHigh(), answer.getLog().getLow()),
        Global.hex(answer.getIdentity().getHigh(), answer.getIdentity().getLow()),
        answer.getNow().getSeconds() * 1000 + answer.getNow().getNanos() / 1_000_000,
        now,
        now + RENEWAL_PAUSE.toNanos());
  }
}
