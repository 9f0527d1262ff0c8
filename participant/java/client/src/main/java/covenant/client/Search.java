package covenant.client;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import covenant.client.Connection.Role;
import java.net.ConnectException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.UnknownHostException;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executor;
import java.util.stream.Stream;

/**
 * One search for the coordinator that owns the log. All addresses are asked at once, because a
 * frozen server still accepts TCP. Without an owner it settles for a standby, whose refusals name
 * the owner.
 */
final class Search {
  /** How long a name may take to resolve, and a server to answer. */
  private static final long CONNECT_TIMEOUT_MS = 5_000;

  /** How long silent addresses are waited for, once another server has answered. */
  private static final long OWNER_WAIT_MS = 1_000;

  /** How long a server may be silent before the client looks for another one. */
  static final long DOUBT_MS = 500;

  static final long ROUND_MS = 50;

  /** How many more connections may be opened to the only URL, which may be a balancer's. */
  private static final int SPARES = 4;

  /** A name lookup blocks, so each gets a thread. */
  private static final Executor NEW_THREAD =
      task -> {
        var thread = new Thread(task, "covenant-connect");
        thread.setDaemon(true);
        thread.start();
      };

  record Found(Connection connection, Role role) {}

  private final Dialer dialer;
  private final CompletableFuture<Found> result = new CompletableFuture<>();
  private final List<Connection> opened = new ArrayList<>();
  private Connection best;
  private Role bestRole;
  private Failure problem = Failure.neverLeft("no server answered in time", null);
  private boolean hasEnded;

  private Search(Dialer dialer) {
    this.dialer = dialer;
  }

  /**
   * Asks every address of every HOST:PORT. The hint may be null. The result fails with a {@link
   * Failure}.
   */
  static CompletableFuture<Found> run(List<String> targets, String hint, Dialer dialer) {
    var search = new Search(dialer);
    // Asking the same standbys again is cheaper than a new search. The first hurries to get a hint.
    long stayMs = dialer.isCluster() ? SPARES * ROUND_MS : 0;
    CompletableFuture<?>[] asked =
        Stream.concat(targets.stream(), Stream.ofNullable(hint))
            .distinct()
            .map(target ->
                CompletableFuture.completedFuture(targets.equals(List.of(target)) ? SPARES : 0)
                    .thenComposeAsync(spares -> search.askAll(target, spares), NEW_THREAD)
                    .exceptionally(search::failed))
            .toArray(CompletableFuture<?>[]::new);
    CompletableFuture.allOf(asked)
        .completeOnTimeout(null, 2 * CONNECT_TIMEOUT_MS, MILLISECONDS)
        .thenRun(() -> after(search.hasStandby() ? stayMs : 0, search::end));
    return search.result;
  }

  /** An answer arrives inside gRPC's own locks, where channels should not be opened or closed. */
  private static void after(long waitMs, Runnable task) {
    CompletableFuture.delayedExecutor(waitMs, MILLISECONDS, NEW_THREAD).execute(task);
  }

  private CompletableFuture<Void> askAll(String target, int spares) {
    InetAddress[] addresses;
    try {
      addresses = InetAddress.getAllByName(target.substring(0, target.lastIndexOf(':')));
    } catch (UnknownHostException unknown) {
      return CompletableFuture.failedFuture(
          Failure.neverLeft("the host of " + target + " is unknown", unknown));
    }
    int port = Integer.parseInt(target.substring(target.lastIndexOf(':') + 1));
    var answers = new ArrayList<CompletableFuture<?>>();
    for (InetAddress address : addresses) {
      answers.add(ask(target, new InetSocketAddress(address, port), spares / addresses.length));
    }
    return CompletableFuture.allOf(answers.toArray(CompletableFuture<?>[]::new));
  }

  /**
   * Opens a connection, and a spare one unless the owner answers soon, because a balancer may pass
   * that to another member. The result is complete when all have answered or failed.
   */
  private CompletableFuture<Void> ask(String target, InetSocketAddress address, int spares) {
    Connection connection = dialer.open(target, address);
    if (!add(connection)) {
      connection.cut();
      return CompletableFuture.completedFuture(null);
    }
    CompletableFuture<Role> answer = probe(connection);
    CompletableFuture<Void> others =
        answer
            .handle((role, error) -> error == null ? role == Role.STANDBY : !isClosedPort(error))
            .completeOnTimeout(true, dialer.patienceMs(DOUBT_MS), MILLISECONDS)
            .thenComposeAsync(
                mayHelp ->
                    mayHelp && spares > 0 && !result.isDone()
                        ? ask(target, address, spares - 1)
                        : CompletableFuture.completedFuture(null),
                NEW_THREAD);
    return CompletableFuture.allOf(answer, others).exceptionally(this::failed);
  }

  private static boolean isClosedPort(Throwable error) {
    return error != null && (error instanceof ConnectException || isClosedPort(error.getCause()));
  }

  private CompletableFuture<Role> probe(Connection connection) {
    return connection
        .probe(MILLISECONDS.toNanos(CONNECT_TIMEOUT_MS))
        .thenApply(role -> answered(connection, role));
  }

  /** A standby may close its connections when it takes over. Then only a new search finds it. */
  private void askAgain(Connection standby) {
    if (standby.isReady()) {
      probe(standby)
          .whenComplete((role, error) -> {
            if (error != null) {
              after(0, this::end);
            }
          });
    } else {
      end();
    }
  }

  private synchronized boolean hasStandby() {
    return bestRole == Role.STANDBY;
  }

  private synchronized boolean add(Connection connection) {
    return !hasEnded && opened.add(connection);
  }

  private synchronized Role answered(Connection connection, Role role) {
    if (best == null || role.compareTo(bestRole) < 0) {
      best = connection;
      bestRole = role;
      after(role == Role.OWNER ? 0 : OWNER_WAIT_MS, this::end);
    }
    if (role == Role.STANDBY && !hasEnded) {
      dialer.sawStandby();
      after(ROUND_MS / 2, () -> askAgain(connection));
    }
    return role;
  }

  private synchronized Void failed(Throwable error) {
    Throwable cause = error instanceof CompletionException ? error.getCause() : error;
    Failure failure = cause instanceof Failure own ? own : Failure.neverLeft("" + cause, cause);
    // A refused certificate says more than a closed port.
    if (problem.refusal == null) {
      problem = failure;
    }
    return null;
  }

  private void end() {
    Found found;
    Failure failure;
    synchronized (this) {
      if (hasEnded) {
        return;
      }
      hasEnded = true;
      found = new Found(best, bestRole);
      failure = problem;
    }
    opened.stream().filter(other -> other != found.connection()).forEach(Connection::cut);
    if (found.connection() == null) {
      result.completeExceptionally(failure);
    } else {
      result.complete(found);
    }
  }
}
