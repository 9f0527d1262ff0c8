package covenant.jta;

import static java.lang.System.Logger.Level.WARNING;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import covenant.client.CovenantClient;
import covenant.client.CovenantException;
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

/** What the transactions of one {@link Covenant} share. */
final class Setup {
  /** How long ReleaseBranches is tried, and a transaction waits for it or AbandonTransaction. */
  private static final Duration RELEASE_TIMEOUT = Duration.ofSeconds(1);

  /** How long AbandonTransaction is tried. A standby replaces a frozen coordinator sooner. */
  private static final Duration ABANDON_TIMEOUT = Duration.ofSeconds(10);

  private static final int PROCESSORS = Runtime.getRuntime().availableProcessors();

  /** Limits the workers that use ABANDON_TIMEOUT, so that others stay free to end branches. */
  private final Semaphore patient = new Semaphore(64);

  final CovenantClient client;
  final Background background = new Background();
  final Directory directory;
  final Failures failures;
  final Map<String, CovenantDataSource> sources = new ConcurrentSkipListMap<>();

  /** The XA resources by name. A database that takes part through XA is also in sources. */
  final Map<String, CovenantResource> resources = new ConcurrentSkipListMap<>();

  /** How many transactions are preparing, or waiting for their decision. */
  final AtomicInteger committing = new AtomicInteger();

  /** The database that stores the keys, or null. */
  final String keysIn;

  final Limits limits;

  /** The databases whose DataSource sets all connections of a transaction up alike. */
  final Set<String> sameSettings;

  /** Null in production. */
  volatile TestMode testMode;

  final List<TransactionObserver> observers = new CopyOnWriteArrayList<>();

  Setup(CovenantClient client, String keysIn, Limits limits, Set<String> sameSettings) {
    this.sameSettings = sameSettings;
    this.limits = limits;
    this.client = client;
    this.directory = new Directory(client, background, resources::containsKey);
    this.failures = new Failures(client);
    this.keysIn = keysIn;
  }

  CovenantDataSource source(String name) {
    CovenantDataSource source = sources.get(name);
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
  boolean isWorthAThread(List<Branch> branches) {
    return committing.get() < PROCESSORS || branches.stream().anyMatch(one -> !one.source.isNear());
  }

  boolean hasName(String name) {
    return sources.containsKey(name) || resources.containsKey(name);
  }

  /** The databases and the XA resources. */
  Set<String> names() {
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
  List<CompletableFuture<Void>> release(Global whole, Work work) {
    List<CompletableFuture<Void>> jobs = new ArrayList<>();
    for (var branches : work.toRelease(whole)) {
      var request =
          ReleaseBranchesRequest.newBuilder().setTransactionId(whole.id()).addAllBranches(branches);
      jobs.add(send(whole.id(), () -> client.releaseBranches(request.build(), RELEASE_TIMEOUT)));
    }
    return jobs;
  }

  /** Says, in the background, that a transaction will never commit. */
  CompletableFuture<Void> abandon(String id) {
    if (!patient.tryAcquire()) {
      return send(id, () -> client.abandonTransaction(id, RELEASE_TIMEOUT));
    }
    return send(id, () -> client.abandonTransaction(id, ABANDON_TIMEOUT))
        .whenComplete((done, error) -> patient.release());
  }

  /** Waits until the coordinator has answered the requests, but at most for RELEASE_TIMEOUT. */
  static void await(List<CompletableFuture<Void>> requests) {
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
