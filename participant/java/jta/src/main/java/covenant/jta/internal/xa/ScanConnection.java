package covenant.jta.internal.xa;

import static java.lang.System.Logger.Level.DEBUG;
import static java.util.concurrent.TimeUnit.SECONDS;

import covenant.jta.internal.support.Background;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeoutException;
import javax.transaction.xa.XAResource;

/**
 * The connection on which a resource is scanned. XA has no timeout for a call, so each one runs in
 * a thread that the scan can leave behind.
 */
public final class ScanConnection {
  /** The XAResource of a connection, and what closes that connection. */
  public record Link(XAResource resource, AutoCloseable connection) {}

  private static final long TIMEOUT_S = 10;

  /** A driver whose calls never return gets no more threads than this. */
  private static final int MAX_THREADS = 8;

  private final Callable<Link> connector;
  private final Semaphore threads = new Semaphore(MAX_THREADS);
  private CompletableFuture<Link> link;

  ScanConnection(Callable<Link> connector) {
    this.connector = connector;
  }

  boolean isOpen() {
    return link != null;
  }

  /** Connects unless it is connected. */
  XAResource resource() throws Exception {
    if (link == null) {
      link = start(connector);
    }
    return await("connecting", link).resource();
  }

  <T> T call(String what, Callable<T> call) throws Exception {
    return await(what, start(call));
  }

  void run(String what, Runnable call) throws Exception {
    call(what, Executors.callable(call));
  }

  /** Closes the connection in the background, even one that is still being opened. */
  void drop() {
    if (link != null) {
      link.thenAccept(open -> inThread(() -> close(open)));
      link = null;
    }
  }

  private static void close(Link link) {
    try {
      link.connection().close();
    } catch (Exception e) {
      Background.LOG.log(DEBUG, "closing the connection of a scan", e);
    }
  }

  private <T> CompletableFuture<T> start(Callable<T> call) throws TimeoutException {
    if (!threads.tryAcquire()) {
      throw new TimeoutException(MAX_THREADS + " earlier calls have not returned");
    }
    CompletableFuture<T> result = new CompletableFuture<>();
    inThread(() -> {
      try {
        result.complete(call.call());
      } catch (Exception | LinkageError e) {
        result.completeExceptionally(e);
      } finally {
        threads.release();
      }
    });
    return result;
  }

  private static void inThread(Runnable job) {
    Background.daemons("covenant-scan-call").newThread(job).start();
  }

  private static <T> T await(String what, CompletableFuture<T> result) throws Exception {
    try {
      return result.get(TIMEOUT_S, SECONDS);
    } catch (ExecutionException e) {
      throw e.getCause() instanceof Exception cause ? cause : e;
    } catch (TimeoutException e) {
      throw new TimeoutException(what + " has not returned within " + TIMEOUT_S + " s");
    }
  }
}
