package covenant.jta;

import static java.lang.System.Logger.Level.WARNING;

import covenant.client.CovenantClient;
import covenant.client.CovenantException;
import covenant.jta.internal.protocol.Global;
import covenant.jta.internal.protocol.Limits;
import covenant.jta.internal.support.Background;
import covenant.jta.internal.transaction.Core;
import covenant.jta.internal.transaction.Setup;
import jakarta.transaction.HeuristicMixedException;
import java.time.Duration;
import java.util.Collection;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentSkipListMap;
import javax.sql.DataSource;

/**
 * Runs transactions over the application's own databases. Make one for the process, and share it
 * between all threads.
 */
public final class Covenant implements AutoCloseable {
  final Setup setup;
  private final CovenantTransactionManager transactions;
  private final Map<String, CovenantDataSource> sources = new ConcurrentSkipListMap<>();

  /** Null in production. */
  TestMode testMode;

  private Covenant(Builder builder) {
    setup =
        new Setup(builder.client, builder.keysIn, builder.limits, Set.copyOf(builder.sameSettings));
    transactions = new CovenantTransactionManager(setup);
  }

  /** The client stays the caller's to close. Its timeout says how long a commit is repeated. */
  public static Builder builder(CovenantClient client) {
    return new Builder(Objects.requireNonNull(client, "client"));
  }

  /**
   * Wraps an ordinary pool of PostgreSQL, MySQL or MariaDB, so that it takes part in transactions.
   * A pool of another product, such as H2, works in transactions that use nothing else.
   *
   * @param name the name of the database's agent
   */
  public CovenantDataSource dataSource(String name, DataSource pool) {
    return addDatabase(name, pool, null);
  }

  /**
   * Wraps a pool of a database that has no agent, so that it takes part as an XA resource.
   *
   * @param name as for {@link #resource}
   * @param connections the data source from which the pool takes its connections
   */
  public CovenantDataSource dataSource(String name, DataSource pool, XaConnections connections) {
    var resource =
        new CovenantResource(checkName(name), connections::url, connections::link, setup);
    return addDatabase(name, pool, resource);
  }

  private synchronized CovenantDataSource addDatabase(
      String name, DataSource pool, CovenantResource resource) {
    checkName(name);
    if (Objects.requireNonNull(pool, "pool") instanceof CovenantDataSource) {
      throw new IllegalArgumentException(
          "the pool of " + name + " is wrapped already; give the pool itself");
    }
    if (setup.sources.containsKey(name)) {
      throw new IllegalArgumentException(
          "the database " + name + " has a data source already; share that one");
    }
    checkFree(name);
    if (!setup.sources.isEmpty() && !isInTestMode()) {
      CovenantClient.checkDependencies();
    }
    CovenantDataSource source =
        new CovenantDataSource(
            name, pool, resource == null ? null : resource.resource, transactions.threads, setup);
    if (resource != null) {
      register(resource);
    }
    sources.put(name, source);
    setup.sources.put(name, source.source);
    return source;
  }

  /**
   * Registers a resource manager whose XAResources transactions can enlist, and scans it from now
   * on for branches that a replica has left.
   *
   * @param name the same in all replicas, and that of no other resource manager or participant
   */
  public synchronized CovenantResource resource(String name, CovenantResource.Connector connector) {
    return resource(name, "", connector);
  }

  /**
   * As {@link #resource(String, CovenantResource.Connector)}. With the URL, the coordinator notices
   * if another resource manager has the same name, and only that one is still scanned.
   *
   * @param url only its hosts, ports and database are sent
   */
  public synchronized CovenantResource resource(
      String name, String url, CovenantResource.Connector connector) {
    checkFree(checkName(name));
    Objects.requireNonNull(url, "url");
    Objects.requireNonNull(connector, "connector");
    return register(new CovenantResource(name, () -> url, connector, setup));
  }

  private CovenantResource register(CovenantResource resource) {
    if (!isInTestMode()) {
      CovenantClient.checkDependencies();
    }
    setup.resources.put(resource.name(), resource.resource);
    resource.resource.recovery.start();
    return resource;
  }

  private static String checkName(String name) {
    if (name == null || !name.matches("[!-~&&[^/]]{1,128}")) {
      throw new IllegalArgumentException(
          "a database is named '%.170s'; give 1 to 128 printable ASCII characters without space and slash"
              .formatted(name));
    }
    return name;
  }

  private void checkFree(String name) {
    if (setup.hasName(name)) {
      throw new IllegalArgumentException(
          name + " is the name of a database or an XA resource already; give each its own");
    }
  }

  /**
   * The data source that was made under this name.
   *
   * @throws AbortedException if there is none
   */
  public CovenantDataSource dataSource(String name) {
    return sources.get(setup.source(name).name());
  }

  /** The data sources that were made so far. */
  public Collection<CovenantDataSource> dataSources() {
    return List.copyOf(sources.values());
  }

  /** The TransactionManager, which is also the UserTransaction and the synchronization registry. */
  public CovenantTransactionManager transactionManager() {
    return transactions;
  }

  /**
   * The thread's transaction. Inside a nested transaction, it is that child.
   *
   * @throws IllegalStateException if it has none
   */
  public CovenantTransaction transaction() {
    return transactions.required();
  }

  /**
   * Runs a block in a transaction that takes effect at most once per key. It runs the block again
   * after a conflict, and with a key also after an unknown outcome, up to 10 times in all. A
   * deadlock's victim is run again up to 50 times more.
   *
   * @param key 1 to 255 bytes of UTF-8, or null for none
   * @throws E the block's own exception, after the rollback. With Spring, it may also be that of a
   *     callback's afterCommit, whose reason is CALLBACK_FAILED.
   * @throws AbortedException if nothing took effect
   * @throws UnknownOutcomeException if the block may have taken effect
   * @throws HeuristicMixedException if a branch was decided manually or lost
   */
  public <T, E extends Exception> Done<T> run(String key, Block<T, E> block)
      throws E, UnknownOutcomeException, HeuristicMixedException {
    return run(key, null, null, block);
  }

  /** As {@link #run(String, Block)}, with its own {@link Builder#timeout} for each run. */
  public <T, E extends Exception> Done<T> run(String key, Duration timeout, Block<T, E> block)
      throws E, UnknownOutcomeException, HeuristicMixedException {
    return run(key, timeout, null, block);
  }

  /**
   * As {@link #run(String, Duration, Block)}, with its own {@link Builder#lockTimeout}. Null leaves
   * either timeout as it is.
   */
  public <T, E extends Exception> Done<T> run(
      String key, Duration timeout, Duration lockTimeout, Block<T, E> block)
      throws E, UnknownOutcomeException, HeuristicMixedException {
    return new Runs<>(transactions, setup, key, block)
        .run(transactions.limits().with(timeout, lockTimeout));
  }

  /**
   * Makes the caller's transaction the thread's own. The servlet filter does this by itself.
   *
   * @param context the request's header covenant-context
   * @throws AbortedException if the context is refused, or the coordinator cannot be asked
   */
  public Joined join(String context) {
    return new Joined(transactions.beginManaged(() -> Core.join(setup, context)));
  }

  /**
   * Asks the coordinator about each database in the background, so that the first transaction does
   * not wait for that. A failure is logged, and the transaction then asks again.
   */
  public void connectInBackground() {
    if (isInTestMode()) {
      return;
    }
    for (String database : setup.names()) {
      setup.background.start(() -> lookUp(database));
    }
  }

  private void lookUp(String database) {
    try {
      setup.directory.lookUp(database, Global.MAX_DURATION_MS);
    } catch (AbortedException e) {
      Background.LOG.log(
          WARNING, "a transaction can use {0} only alone for now: {1}", database, e.getMessage());
      // An application with one database may never get a coordinator.
      if (setup.names().size() > 1) {
        setup.directory.keepAsking(database);
      }
    }
  }

  /**
   * Asks the coordinator about each database, for a health check.
   *
   * @return the problem of each database that no global transaction could use now; empty if there
   *     is none, and in test mode
   */
  public Map<String, String> checkCoordinator(Duration timeout) {
    Map<String, String> problems = new TreeMap<>();
    long until = System.nanoTime() + timeout.toNanos();
    for (String database : isInTestMode() ? Set.<String>of() : setup.names()) {
      try {
        long leftMs = Math.max(1, Duration.ofNanos(until - System.nanoTime()).toMillis());
        setup.directory.askOnce(database, Duration.ofMillis(leftMs));
      } catch (CovenantException e) {
        problems.put(database, e.getMessage());
      }
    }
    return problems;
  }

  /** Adds an observer of all transactions. */
  public void observe(TransactionObserver observer) {
    setup.observers.add(Objects.requireNonNull(observer, "observer"));
  }

  /** Whether a test has called {@link TestMode#enable}. */
  public boolean isInTestMode() {
    return setup.testMode != null;
  }

  /** Stops the library's threads. The client and the pools stay open. */
  @Override
  public void close() {
    setup.resources.values().forEach(resource -> resource.recovery.stop());
    setup.background.close();
  }

  /** The settings of a {@link Covenant}. */
  public static final class Builder {
    private final CovenantClient client;
    private String keysIn;
    private final Set<String> sameSettings = new HashSet<>();
    private Limits limits = new Limits(Limits.NONE, Limits.NONE);

    private Builder(CovenantClient client) {
      this.client = client;
    }

    /** The database that stores the keys. All replicas must name the same one. */
    public Builder keysIn(String database) {
      keysIn = database;
      return this;
    }

    /**
     * The time from a transaction's begin to its deadline. By default a single-database transaction
     * has none. A global one has 30 s by default and at most 60 s, from its first use of a database
     * or a service.
     */
    public Builder timeout(Duration timeout) {
      limits = limits.with(timeout, null);
      return this;
    }

    /**
     * The longest wait for a lock: by default 5 s in a global transaction, and the database's own
     * limit in others. A shorter limit of the database stays. It ends the deadlocks that the
     * coordinator cannot see. MySQL and MariaDB round it up to seconds.
     */
    public Builder lockTimeout(Duration timeout) {
      limits = limits.with(null, timeout);
      return this;
    }

    /**
     * Declares that a database's DataSource gives all connections of a transaction the same schema,
     * role and variables. One of an unknown class is otherwise asked for each further connection.
     */
    public Builder sameSettings(String database) {
      sameSettings.add(Objects.requireNonNull(database, "database"));
      return this;
    }

    /** Nothing is sent before the first transaction. */
    public Covenant build() {
      return new Covenant(this);
    }
  }
}
