package covenant.jta.internal.support;

import static java.lang.System.Logger.Level.DEBUG;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.time.Duration;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.function.BooleanSupplier;

/** The library's threads: workers, and one that cuts the connections whose time is up. */
public final class Background implements AutoCloseable {
  public static final System.Logger LOG = System.getLogger("covenant.jta");

  private static final int MAX_WORKERS = 256;
  private static final long WORKER_IDLE_S = 30;
  private static final long CLOSE_WAIT_S = 2;

  /** A scan is cheaper than a timer for each transaction, which would wake a thread each time. */
  private static final long SCAN_PERIOD_MS = 200;

  /** The connections that are borrowed. */
  final Set<Lease> leases = ConcurrentHashMap.newKeySet();

  private final ThreadPoolExecutor workers =
      new ThreadPoolExecutor(
          0,
          MAX_WORKERS,
          WORKER_IDLE_S,
          SECONDS,
          new SynchronousQueue<>(),
          daemons("covenant-worker"));
  private final ScheduledExecutorService timer =
      Executors.newSingleThreadScheduledExecutor(daemons("covenant-deadlines"));

  public Background() {
    timer.scheduleWithFixedDelay(this::cutOverdue, SCAN_PERIOD_MS, SCAN_PERIOD_MS, MILLISECONDS);
  }

  /** Runs a job on a worker. It returns null, and runs nothing, if all of them are busy. */
  public CompletableFuture<Void> start(Runnable job) {
    try {
      return CompletableFuture.runAsync(job, workers);
    } catch (RejectedExecutionException e) {
      return null;
    }
  }

  /** Runs a job on a worker after each pause, until it returns false or this is closed. */
  public void repeat(BooleanSupplier job, Duration pause) {
    Runnable once =
        () -> {
          if (job.getAsBoolean()) {
            repeat(job, pause);
          }
        };
    Runnable handOver =
        () -> {
          if (start(once) == null) {
            repeat(job, pause);
          }
        };
    try {
      timer.schedule(handOver, pause.toMillis(), MILLISECONDS);
    } catch (RejectedExecutionException e) {
      LOG.log(DEBUG, "the library is closed, so a job is not repeated", e);
    }
  }

  private void cutOverdue() {
    long now = System.nanoTime();
    for (Lease lease : leases) {
      // A driver may wait for its server while it aborts, so a worker does that.
      if (lease.isOverdue(now) && start(lease::cut) != null) {
        leases.remove(lease);
      }
    }
  }

  @Override
  public void close() {
    timer.shutdownNow();
    workers.shutdown();
    try {
      workers.awaitTermination(CLOSE_WAIT_S, SECONDS);
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
  }

  public static ThreadFactory daemons(String name) {
    return job -> {
      Thread thread = new Thread(job, name);
      thread.setDaemon(true);
      return thread;
    };
  }
}
