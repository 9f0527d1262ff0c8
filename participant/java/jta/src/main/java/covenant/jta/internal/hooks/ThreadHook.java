package covenant.jta.internal.hooks;

import jakarta.transaction.Synchronization;

/**
 * Tells a framework that keeps sessions and callbacks on the thread when the library gives that
 * thread a transaction. The Spring Boot starter sets one, and applications need none.
 */
public interface ThreadHook {
  /** {@code run} or a joined request has begun a transaction. The result is told of its end. */
  Synchronization begin();

  /** The application or a framework has begun a transaction through JTA. */
  default void begunThroughJta() {}

  /** The thread's transaction is about to be suspended. The result runs when it is resumed. */
  Runnable suspend();

  /** A block of {@code inParallel} is about to run in this thread. The result runs after it. */
  Runnable visit();
}
