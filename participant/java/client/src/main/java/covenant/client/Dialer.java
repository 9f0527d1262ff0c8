package covenant.client;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import covenant.client.Connection.Role;
import covenant.client.Search.Found;
import io.grpc.Status;
import io.grpc.netty.shaded.io.netty.channel.EventLoopGroup;
import io.grpc.netty.shaded.io.netty.util.concurrent.DefaultThreadFactory;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeoutException;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Keeps a connection to the coordinator, or to the one that owns a cluster's log. */
final class Dialer implements AutoCloseable {
  /** How often the server is asked for its role. */
  private static final long WATCH_MS = 1_000;

  private static final long WATCH_TIMEOUT_MS = 30_000;

  /** How long a single coordinator may be silent on one connection after it answered on another. */
  private static final long LINGER_MS = 3_000;

  private static final long CLOSE_TIMEOUT_MS = 1_000;
  private static final int MAX_PORT = 65_535;
  private static final Pattern ADDRESS =
      Pattern.compile("(?i)(?:(https?)://)?((?:[\\w.-]+|\\[[0-9a-f:.]+]):(\\d{1,5}))/?");

  private final List<String> targets = new ArrayList<>();
  private final Credentials credentials;
  private final EventLoopGroup io;
  private volatile Connection current;
  private volatile String namedOwner;
  private volatile boolean isCluster;
  private volatile boolean isClosed;

  // This object's lock guards the fields below.
  private final List<Connection> opened = new ArrayList<>();
  private CompletableFuture<?> search = CompletableFuture.completedFuture(null);

  Dialer(String endpoint, Credentials.Paths files) {
    String scheme = null;
    for (String url : endpoint.strip().split("\\s*,[\\s,]*")) {
      Matcher address = ADDRESS.matcher(url);
      boolean matches = address.matches() && Integer.parseInt(address.group(3)) <= MAX_PORT;
      scheme = scheme == null && matches ? address.group(1) : scheme;
      if (!matches
          || scheme == null
          || address.group(1) != null && !address.group(1).equalsIgnoreCase(scheme)) {
        throw unusable(endpoint);
      }
      targets.add(address.group(2));
    }
    if (scheme == null) {
      throw unusable(endpoint);
    }
    credentials = scheme.equalsIgnoreCase("https") ? new Credentials(files) : null;
    isCluster = targets.size() > 1;
    io = ioThread();
  }

  private static IllegalArgumentException unusable(String endpoint) {
    return new IllegalArgumentException(
        "the endpoint '%s' cannot be used; give http://HOST:PORT or https://HOST:PORT, or several"
                .formatted(
                    endpoint
                        .replaceAll("(?s)^(\\w+://)?.*@", "$1***@")
                        .replaceAll("(?s)\\?.*", "?***"))
            + " with one scheme and commas between them");
  }

  /** Its replacement exists only in Netty 4.2, and applications may choose an older gRPC. */
  @SuppressWarnings("deprecation")
  static EventLoopGroup ioThread() {
    return new io.grpc.netty.shaded.io.netty.channel.nio.NioEventLoopGroup(
        1, new DefaultThreadFactory("covenant-io", true));
  }

  /** An established connection. Concurrent callers share one search for it. */
  Connection connect(long until) throws Failure {
    Connection connection = current;
    if (isUsable(connection)) {
      return connection;
    }
    try {
      search(connection).get(until - System.nanoTime(), NANOSECONDS);
    } catch (ExecutionException failed) {
      throw failed.getCause() instanceof Failure failure
          ? failure
          : Failure.neverLeft("no connection was made", failed.getCause());
    } catch (TimeoutException late) {
      throw Failure.neverLeft("no connection was made in time", null);
    } catch (InterruptedException interrupt) {
      Thread.currentThread().interrupt();
      throw Failure.neverLeft("the thread was interrupted", interrupt);
    }
    connection = current;
    if (!connection.isReady()) {
      throw Failure.neverLeft("the server closed the connection", null);
    }
    return connection;
  }

  private boolean isUsable(Connection connection) {
    return connection != null
        && connection.isReady()
        && (credentials == null || credentials.current() == connection.credentials);
  }

  /** Starts a search, unless one is running or has already replaced {@code old}. */
  private synchronized CompletableFuture<?> search(Connection old) {
    if (search.isDone() && current == old) {
      search = Search.run(targets, namedOwner, this).thenAccept(found -> adopt(old, found));
    }
    return search;
  }

  synchronized Connection open(String target, InetSocketAddress address) {
    if (isClosed) {
      throw new IllegalStateException("the client is closed");
    }
    var connection =
        new Connection(target, address, credentials == null ? null : credentials.current(), io);
    opened.removeIf(Connection::isClosed);
    opened.add(connection);
    return connection;
  }

  private void adopt(Connection old, Found found) {
    Connection next = found.connection();
    boolean mayHaveMoved = old != null && old.isDoubted && found.role() == Role.OWNER;
    // A connection that is only slow is given up for nothing less than an owner.
    if (isUsable(old) && !mayHaveMoved) {
      next.cut();
      return;
    }
    if (mayHaveMoved) {
      // Connections that were retired earlier may still carry subscriptions.
      List<Connection> former = openedExcept(next);
      // The owner may be the same server. No address tells, but then it answers the old one too.
      Runnable leave =
          () -> {
            if (old.isDoubted) {
              former.forEach(Connection::cut);
            }
          };
      io.schedule(leave, patienceMs(LINGER_MS), MILLISECONDS);
    }
    current = next;
    if (old != null) {
      old.retire();
    }
    watch(next);
  }

  private synchronized List<Connection> openedExcept(Connection kept) {
    return opened.stream().filter(other -> other != kept).toList();
  }

  /**
   * How long a silent connection is waited for. A coordinator without known standbys is probably
   * only slow. The jitter keeps several clients from falling into step with a balancer's round
   * robin.
   */
  long patienceMs(long alone) {
    return isCluster
        ? ThreadLocalRandom.current().nextLong(Search.ROUND_MS / 2, Search.ROUND_MS)
        : alone;
  }

  /** A frozen owner keeps its connections open, so only asking shows that it was replaced. */
  private void watch(Connection connection) {
    Runnable check =
        () -> {
          if (current != connection || !connection.isReady()) {
            return;
          }
          var answer = connection.probe(MILLISECONDS.toNanos(WATCH_TIMEOUT_MS));
          searchWhileSilent(connection, answer, Search.DOUBT_MS);
          answer.whenCompleteAsync(
              (role, error) -> {
                connection.isDoubted = role == Role.STANDBY;
                if (connection.isDoubted) {
                  search(connection);
                }
                watch(connection);
              },
              io);
        };
    io.schedule(check, WATCH_MS, MILLISECONDS);
  }

  private void searchWhileSilent(Connection connection, CompletableFuture<?> answer, long afterMs) {
    Runnable doubt =
        () -> {
          if (current == connection && !answer.isDone()) {
            connection.isDoubted = true;
            search(connection)
                .whenComplete(
                    (found, error) -> searchWhileSilent(connection, answer, Search.ROUND_MS / 2));
          }
        };
    io.schedule(doubt, afterMs, MILLISECONDS);
  }

  void sawStandby() {
    isCluster = true;
  }

  /** Takes note of a failed call, so that the next one goes to the owner. */
  void failed(Connection connection, Failure failure) {
    RefusedException refusal = failure.refusal;
    if (refusal != null && refusal.reason().equals("NOT_OWNER")) {
      isCluster = true;
      // The hint's scheme is dropped, so that no hint leads from TLS to clear text.
      Matcher owner = ADDRESS.matcher(refusal.metadata().getOrDefault("owner", ""));
      if (owner.matches()) {
        namedOwner = owner.group(2);
      }
      connection.retire();
    } else if (failure.code == Status.Code.UNAUTHENTICATED
        || failure.code == Status.Code.UNAVAILABLE && (isCluster || failure.mayHaveRun)) {
      connection.retire();
    }
  }

  boolean isCluster() {
    return isCluster;
  }

  boolean isClosed() {
    return isClosed;
  }

  @Override
  public void close() {
    List<Connection> connections;
    synchronized (this) {
      isClosed = true;
      connections = List.copyOf(opened);
    }
    connections.forEach(Connection::cut);
    long until = System.nanoTime() + MILLISECONDS.toNanos(CLOSE_TIMEOUT_MS);
    try {
      for (Connection connection : connections) {
        connection.awaitClosed(until);
      }
    } catch (InterruptedException interrupt) {
      Thread.currentThread().interrupt();
    }
    io.shutdownGracefully(0, CLOSE_TIMEOUT_MS, MILLISECONDS);
  }

  @Override
  public String toString() {
    return String.join(",", targets);
  }
}
