package covenant.jta.internal.transaction;

import static java.lang.System.Logger.Level.WARNING;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import covenant.client.CovenantClient;
import covenant.client.CovenantException;
import covenant.jta.TransactionAbortedException;
import covenant.jta.TransactionObserver;
import covenant.jta.internal.protocol.Directory;
import covenant.jta.internal.protocol.Global;
import covenant.jta.internal.protocol.Limits;
import covenant.jta.internal.protocol.Work;
import covenant.jta.internal.support.Background;
import covenant.jta.internal.xa.Resource;
import covenant.v1.DatabaseOuterClass.ReleaseBranchesRequest;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;

/** What the transactions of one {@code Covenant} share. */
public final class Setup {
  /** How long ReleaseBranches is tried, and a transaction waits for it or AbandonTransaction. */
  private static final Duration RELEASE_TIMEOUT = Duration.ofSeconds(1);

  /** How long AbandonTransaction is tried. A standby replaces a frozen coordinator sooner. */
  private static final Duration ABANDON_TIMEOUT = Duration.ofSeconds(10);

  private static final int PROCESSORS = Runtime.getRuntime().availableProcessors();

  /** Limits the workers that use ABANDON_TIMEOUT, so that others stay free to end branches. */
  private final Semaphore patient = new Semaphore(64);

  public final CovenantClient client;
  public final Background background = new Background();
  public final Directory directory;
  public final Failures failures;
  public final Map<String, Database> sources = new ConcurrentSkipListMap<>();

  /** The XA resources by name. A database that takes part through XA is also in sources. */
  public final Map<String, Resource> resources = new ConcurrentSkipListMap<>();

  /** How many transactions are preparing, or waiting for their decision. */
  public final AtomicInteger committing = new AtomicInteger();

  /** The database that stores the keys, or null. */
  public final String keysIn;

  public final Limits limits;

  /** The databases whose DataSource sets all connections of a transaction up alike. */
  public final Set<String> sameSettings;

  /** Null in production. */
  public volatile TestRecords testMode;

  public final List<TransactionObserver> observers = new CopyOnWriteArrayList<>();

  public Setup(CovenantClient client, String keysIn, Limits limits, Set<String> sameSettings) {
    this.sameSettings = sameSettings;
    this.limits = limits;
    this.client = client;
    this.directory = new Directory(client, background, resources::containsKey);
    this.failures = new Failures(client);
    this.keysIn = keysIn;
  }

  public Database source(String name) {
    Database source = sources.get(name);
    if (source == null) {
      throw new TransactionAbortedException(
          "DATABASE_UNKNOWN",
          "there is no database '" + name + "'; give one of " + sources.keySet());
    }
    return source;
  }

  /**
   * Whether a worker should wait for one of these branches, while the application's thread waits
   * for another. If the processors are busy and the servers answer fast, a worker only costs time.
   */
  public boolean isWorthAThread(List<Branch> branches) {
    return committing.get() < PROCESSORS || branches.stream().anyMatch(one -> !one.source.isNear());
  }

  public boolean hasName(String name) {
    return sources.containsKey(name) || resources.containsKey(name);
  }

  /** The databases and the XA resources. */
  public Set<String> names() {
    Set<String> all = new TreeSet<>(sources.keySet());
    all.addAll(resources.keySet());
    return all;
  }

  /** A database to ask about, when only the coordinator's log and time are needed. */
  String anyDatabase() {
    String known = directory.known();
    if (known != null) {
      return known;
    }
    String why = "there is no database; give at least one, or use covenant-client";
    return names().stream()
        .findFirst()
        .orElseThrow(() -> new TransactionAbortedException("DATABASE_UNKNOWN", why));
  }

  /** Asks the agents, in the background, to roll back the branches of other services. */
  public List<CompletableFuture<Void>> release(Global whole, Work work) {
    List<CompletableFuture<Void>> jobs = new ArrayList<>();
    for (var branches : work.toRelease(whole)) {
      var request =
          ReleaseBranchesRequest.newBuilder().setTransactionId(whole.id()).addAllBranches(branches);
      jobs.add(send(whole.id(), () -> client.releaseBranches(request.build(), RELEASE_TIMEOUT)));
    }
    return jobs;
  }

  /** Says, in the background, that a transaction will never commit. */
  public CompletableFuture<Void> abandon(String id) {
    if (!patient.tryAcquire()) {
      return send(id, () -> client.abandonTransaction(id, RELEASE_TIMEOUT));
    }
    return send(id, () -> client.abandonTransaction(id, ABANDON_TIMEOUT))
        .whenComplete((done, error) -> patient.release());
  }

  /** Waits until the coordinator has answered the requests, but at most for RELEASE_TIMEOUT. */
  public static void await(List<CompletableFuture<Void>> requests) {
    if (!requests.isEmpty()) {
      CompletableFuture.allOf(requests.toArray(CompletableFuture<?>[]::new))
          .completeOnTimeout(null, RELEASE_TIMEOUT.toMillis(), MILLISECONDS)
          .exceptionally(ignored -> null)
          .join();
    }
  }

  private CompletableFuture<Void> send(String id, Runnable request) {
    CompletableFuture<Void> job =
        background.start(() -> {
          try {
            request.run();
          } catch (CovenantException e) {
            String what = "branches of {0} may stay prepared until its deadline: {1}";
            Background.LOG.log(WARNING, what, id, e.getMessage());
          }
        });
    return job != null ? job : CompletableFuture.completedFuture(null);
  }
}
