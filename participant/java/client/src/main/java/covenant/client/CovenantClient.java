package covenant.client;

import covenant.v1.DatabaseOuterClass.AbandonTransactionRequest;
import covenant.v1.DatabaseOuterClass.GetDatabaseRequest;
import covenant.v1.DatabaseOuterClass.GetDatabaseResponse;
import covenant.v1.DatabaseOuterClass.ReleaseBranchesRequest;
import covenant.v1.DatabaseOuterClass.ReportFailureRequest;
import covenant.v1.DatabaseServiceGrpc;
import covenant.v1.Event.SubscribeRequest;
import covenant.v1.FailureServiceGrpc;
import covenant.v1.Lock.Deadlock;
import covenant.v1.Lock.GetDeadlockRequest;
import covenant.v1.LockServiceGrpc;
import covenant.v1.ResourceOuterClass.ScanResourceRequest;
import covenant.v1.ResourceOuterClass.ScanResourceResponse;
import covenant.v1.ResourceServiceGrpc;
import covenant.v1.Transaction.AbortTransactionRequest;
import covenant.v1.Transaction.ExecuteRequest;
import covenant.v1.Transaction.GetTransactionRequest;
import covenant.v1.TransactionServiceGrpc;
import covenant.v1.Types.Presumption;
import covenant.v1.Types.TraceContext;
import io.grpc.Metadata;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Consumer;
import java.util.function.Supplier;

/**
 * A client of one coordinator or cluster. Create one and share it between all threads. Nothing is
 * sent before the first call.
 *
 * <p>Each call is repeated until it has an answer or its timeout ends. An argument that is out of
 * bounds throws {@link IllegalArgumentException} before anything is sent. An interrupt ends a call
 * like a timeout, aborts nothing, and leaves the thread interrupted.
 */
public final class CovenantClient implements AutoCloseable {
  static {
    Dependencies.checkBriefly();
  }

  private static final Metadata.Key<String> PROGRAM =
      Metadata.Key.of("covenant-program", Metadata.ASCII_STRING_MARSHALLER);
  private static final Metadata.Key<String> SCAN =
      Metadata.Key.of("covenant-scan", Metadata.ASCII_STRING_MARSHALLER);
  private static final Metadata.Key<String> ROLE =
      Metadata.Key.of("covenant-attest-role", Metadata.ASCII_STRING_MARSHALLER);

  private final Link link;
  private final Duration timeout;
  private final Supplier<TraceContext> trace;
  private final Executions executions;

  private CovenantClient(Builder builder) {
    link = new Link(new Dialer(builder.endpoint, builder.credentials));
    executions = new Executions(link);
    timeout = builder.timeout;
    trace = builder.trace;
  }

  /** A builder that has the endpoint and the credentials of the environment variables. */
  public static Builder builder() {
    return new Builder(System.getenv());
  }

  /**
   * Tries the protobuf, gRPC and Guava of this build, without a coordinator. A program can call it
   * at its start, as Covenant does for one with two databases.
   *
   * @throws IllegalStateException with the cure, if they cannot work
   */
  public static void checkDependencies() {
    Dependencies.check();
  }

  /** A client of COVENANT_ENDPOINT, with the credentials of COVENANT_TLS_DIR and its relatives. */
  public static CovenantClient fromEnvironment() {
    return builder().build();
  }

  /** As {@link #execute(ExecuteRequest, Duration)}, with the client's timeout. */
  public Outcome execute(ExecuteRequest request) {
    return execute(request, timeout);
  }

  /**
   * Runs a transaction. If its id is known, waits for that run or returns its outcome. Once a send
   * may have run, this method throws nothing: without an answer it returns {@link Outcome.Unknown}.
   *
   * @throws NotRunException if every send was refused by Covenant or never left
   */
  public Outcome execute(ExecuteRequest request, Duration timeout) {
    return execute(request, Presumption.PRESUMPTION_ABORT, timeout);
  }

  /**
   * As {@link #execute(ExecuteRequest, Duration)}, and asks for this presumption. The outcome's
   * view says which one was used.
   */
  public Outcome execute(ExecuteRequest request, Presumption presumption, Duration timeout) {
    long left = Bounds.nanos(timeout);
    TraceContext context = request.hasTrace() ? null : trace.get();
    ExecuteRequest traced =
        context == null ? request : request.toBuilder().setTrace(context).build();
    Bounds.check(traced);
    return executions.execute(traced, presumption, left);
  }

  /** As {@link #get(String, Instant, Duration)}, without a time and with the client's timeout. */
  public Outcome get(String id) {
    return get(id, null, timeout);
  }

  /** As {@link #get(String, Instant, Duration)}, with the client's timeout. */
  public Outcome get(String id, Instant created) {
    return get(id, created, timeout);
  }

  /**
   * Looks up an id without waiting for a decision.
   *
   * @param created when the id was first used, or null. It tells Expired from NotFound.
   * @throws NotRunException if the lookup was refused or never left
   */
  public Outcome get(String id, Instant created, Duration timeout) {
    var request = GetTransactionRequest.newBuilder().setTransactionId(checkId(id));
    if (created != null) {
      request.setCreated(Bounds.timestamp(created));
    }
    return executions.get(request.build(), Bounds.nanos(timeout));
  }

  /**
   * Aborts an undecided transaction, and returns its outcome. That is Committed if the commit was
   * decided first.
   *
   * @param created when the id was first used, or null. With it, an id that never ran is fenced
   *     against a send that is still under way.
   * @throws NotRunException if this call aborted nothing
   */
  public Outcome abort(String id, Instant created) {
    var request = AbortTransactionRequest.newBuilder().setTransactionId(checkId(id));
    if (created != null) {
      request.setCreated(Bounds.timestamp(created));
    }
    try {
      var method = TransactionServiceGrpc.getAbortTransactionMethod();
      return Outcome.of(link.order(method, request.build(), timeout.toNanos()).getTransaction());
    } catch (UnansweredException open) {
      return Executions.unknown(open);
    }
  }

  /**
   * Returns what a library needs to prepare branches in a database.
   *
   * @throws CovenantException if there is no answer
   */
  public GetDatabaseResponse getDatabase(String name, Duration timeout) {
    return getDatabase(name, true, timeout, role -> {});
  }

  /** As {@link #getDatabase}, with a single try. It fails at once if no coordinator listens. */
  public GetDatabaseResponse getDatabaseOnce(String name, Duration timeout) {
    return getDatabase(name, false, timeout, role -> {});
  }

  /** As these two, and {@code role} gets the answer's header covenant-attest-role, or null. */
  public GetDatabaseResponse getDatabase(
      String name, boolean repeats, Duration timeout, Consumer<String> role) {
    Bounds.printable("the database's name", name, Bounds.MAX_ID_BYTES);
    var request = GetDatabaseRequest.newBuilder().setDatabase(name).build();
    var method = DatabaseServiceGrpc.getGetDatabaseMethod();
    Link.Try<GetDatabaseResponse> call =
        (to, until) ->
            to.unary(method, request, new Metadata(), got -> role.accept(got.get(ROLE)), until);
    long nanos = Bounds.nanos(timeout);
    return repeats ? link.ask(call, nanos) : link.askOnce(call, nanos);
  }

  /**
   * Reports a scan of an XA resource, and asks which of its branches to finish.
   *
   * @throws CovenantException if there is no answer
   */
  public ScanResourceResponse scanResource(ScanResourceRequest request, Duration timeout) {
    return link.ask(ResourceServiceGrpc.getScanResourceMethod(), request, Bounds.nanos(timeout));
  }

  /**
   * As {@link #scanResource(ScanResourceRequest, Duration)}, with the header that describes the
   * scan.
   *
   * @param description printable ASCII, as resource.proto specifies it
   */
  public ScanResourceResponse scanResource(
      ScanResourceRequest request, String description, Duration timeout) {
    Metadata headers = new Metadata();
    headers.put(SCAN, description);
    var method = ResourceServiceGrpc.getScanResourceMethod();
    return link.ask(
        (connection, until) -> connection.unary(method, request, headers, until),
        Bounds.nanos(timeout));
  }

  /** As {@link #scanResource}, but it does not repeat a call that fails. */
  public ScanResourceResponse scanResourceOnce(ScanResourceRequest request, Duration timeout) {
    return link.askOnce(
        ResourceServiceGrpc.getScanResourceMethod(), request, Bounds.nanos(timeout));
  }

  /**
   * Asks the agents to roll back branches that no commit will name.
   *
   * @throws CovenantException if there is no answer; the agents' sweep then rolls them back
   */
  public void releaseBranches(ReleaseBranchesRequest request, Duration timeout) {
    link.order(DatabaseServiceGrpc.getReleaseBranchesMethod(), request, Bounds.nanos(timeout));
  }

  /**
   * Says that a transaction has ended without Execute, so that the branches of lost receipts are
   * rolled back. Only its root may call this, and never after an Execute that may have run.
   *
   * @throws CovenantException if there is no answer; the agents' sweep then rolls them back
   */
  public void abandonTransaction(String id, Duration timeout) {
    var request = AbandonTransactionRequest.newBuilder().setTransactionId(checkId(id)).build();
    link.order(DatabaseServiceGrpc.getAbandonTransactionMethod(), request, Bounds.nanos(timeout));
  }

  /**
   * Says that a database has failed a transaction for a cause that is not the transaction's own. It
   * tries once, and returns whether the coordinator has taken note. The coordinator also learns the
   * name of the program's main class or jar.
   */
  public boolean reportFailure(String database, String code, Duration timeout) {
    var request = ReportFailureRequest.newBuilder().setDatabase(database).setCode(code).build();
    var headers = new Metadata();
    String program = programIn(System.getProperty("sun.java.command", ""));
    if (!program.isEmpty()) {
      headers.put(PROGRAM, program);
    }
    return link.tell(
        FailureServiceGrpc.getReportFailureMethod(), request, headers, Bounds.nanos(timeout));
  }

  /**
   * The main class or the jar's name, with only characters that a header may have. A space in a
   * path looks like the start of the arguments, which may have a secret, so the name ends there.
   */
  private static String programIn(String command) {
    return command.split(" ", 2)[0].replaceFirst("(?s).*[/\\\\]", "").replaceAll("[^!-~]", "_");
  }

  /**
   * Returns the recent deadlock whose victim a transaction was, if there is one.
   *
   * @throws CovenantException if there is no answer
   */
  public Optional<Deadlock> getDeadlock(String id, Duration timeout) {
    var request = GetDeadlockRequest.newBuilder().setTransactionId(checkId(id)).build();
    var answer = link.ask(LockServiceGrpc.getGetDeadlockMethod(), request, Bounds.nanos(timeout));
    return answer.hasDeadlock() ? Optional.of(answer.getDeadlock()) : Optional.empty();
  }

  /** The calls for sagas. */
  public Sagas sagas() {
    return new Sagas(link, timeout.toNanos(), trace);
  }

  /** Reads all events as this consumer, from its stored position on. */
  public Subscription subscribe(String consumer) {
    Bounds.printable("the consumer", consumer, Bounds.MAX_ID_BYTES);
    return subscribe(SubscribeRequest.newBuilder().setConsumer(consumer).build());
  }

  /**
   * Opens a subscription, which ends any earlier one with the same consumer name.
   *
   * @throws CovenantException if it cannot be opened
   */
  public Subscription subscribe(SubscribeRequest request) {
    return new Subscription(link, request, timeout.toNanos());
  }

  /** Closes the connection. Calls that are still waiting end without an answer. */
  @Override
  public void close() {
    link.dialer.close();
  }

  private static String checkId(String id) {
    return Bounds.printable("the transaction id", id, Bounds.MAX_ID_BYTES);
  }

  /** The settings of a client. Each one overrides the environment variable that it names. */
  public static final class Builder {
    private final Credentials.Paths credentials = new Credentials.Paths();
    private String endpoint = "http://127.0.0.1:7400";
    private Duration timeout = Duration.ofSeconds(10);
    private Supplier<TraceContext> trace = () -> null;

    Builder(Map<String, String> environment) {
      environment.forEach((name, value) -> {
        if (!value.isEmpty()) {
          read(name, value);
        }
      });
    }

    private void read(String variable, String value) {
      switch (variable) {
        case "COVENANT_ENDPOINT" -> endpoint = value;
        case "COVENANT_TLS_DIR" -> credentials.directory = Path.of(value);
        case "COVENANT_TOKEN" -> credentials.token = value;
        default -> {
          for (Credentials.File file : Credentials.File.values()) {
            if (file.name().equals(variable)) {
              file(file, Path.of(value));
            }
          }
        }
      }
    }

    /**
     * COVENANT_ENDPOINT: http://HOST:PORT or https://HOST:PORT, or a cluster's addresses with
     * commas between them. The default is http://127.0.0.1:7400.
     */
    public Builder endpoint(String endpoint) {
      this.endpoint = Objects.requireNonNull(endpoint, "endpoint");
      return this;
    }

    /** How long a call is repeated, unless it has a timeout of its own. The default is 10 s. */
    public Builder timeout(Duration timeout) {
      Bounds.nanos(timeout);
      this.timeout = timeout;
      return this;
    }

    /** COVENANT_TLS_DIR: a directory from {@code covenant pki issue}. */
    public Builder tlsDir(Path directory) {
      credentials.directory = Objects.requireNonNull(directory, "directory");
      return this;
    }

    /** COVENANT_TLS_CA: the authorities to trust, instead of the directory's ca.crt. */
    public Builder tlsCa(Path file) {
      return file(Credentials.File.COVENANT_TLS_CA, file);
    }

    /** COVENANT_TLS_CERT: the client's certificate, instead of the directory's tls.crt. */
    public Builder tlsCert(Path file) {
      return file(Credentials.File.COVENANT_TLS_CERT, file);
    }

    /** COVENANT_TLS_KEY: the certificate's key, instead of the directory's tls.key. */
    public Builder tlsKey(Path file) {
      return file(Credentials.File.COVENANT_TLS_KEY, file);
    }

    /** COVENANT_ACCESS_FILE: the revoked certificates, instead of the directory's access. */
    public Builder accessFile(Path file) {
      return file(Credentials.File.COVENANT_ACCESS_FILE, file);
    }

    /** COVENANT_TOKEN_FILE: the file with a token, instead of the directory's token. */
    public Builder tokenFile(Path file) {
      return file(Credentials.File.COVENANT_TOKEN_FILE, file);
    }

    /** COVENANT_TOKEN: the token itself. It is sent only over TLS. */
    public Builder token(String token) {
      credentials.named.remove(Credentials.File.COVENANT_TOKEN_FILE);
      credentials.token = Objects.requireNonNull(token, "token");
      return this;
    }

    /**
     * Gives the W3C trace context to transactions and sagas that have none. It is called on the
     * caller's thread, and may return null.
     */
    public Builder traceContext(Supplier<TraceContext> current) {
      this.trace = Objects.requireNonNull(current, "current");
      return this;
    }

    /**
     * Returns the client.
     *
     * @throws IllegalArgumentException if the endpoint or the credentials cannot be used
     */
    public CovenantClient build() {
      return new CovenantClient(this);
    }

    private Builder file(Credentials.File file, Path path) {
      credentials.named.put(file, Objects.requireNonNull(path, "file"));
      return this;
    }
  }
}
