package covenant.jta;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import com.google.protobuf.ByteString;
import covenant.v1.Types.Event;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * Lets an application's tests run without a coordinator and without the agent's tables. Each
 * database gets an ordinary transaction, and they commit one after the other. So an exception
 * undoes everything, but a crash does not.
 */
public final class TestMode {
  private static final List<String> FRAMEWORKS =
      List.of(
          "org.junit.",
          "org.testng.",
          "org.spockframework.",
          "io.kotest.",
          "org.springframework.test.");
  private static final int MAX_RECORDS = 1_000_000;

  /** What a committed transaction would have sent to a participant. */
  public record Operation(String participant, ByteString operation) {}

  private final List<Event> events = new ArrayList<>();
  private final List<Operation> operations = new ArrayList<>();

  /** The id of the transaction that has committed with each key. */
  private final Map<String, String> used = new HashMap<>();

  /** The id of the open transaction that has claimed each key. */
  private final Map<String, String> held = new HashMap<>();

  private TestMode() {}

  /**
   * Turns the mode on for all later transactions. A second call returns the same object.
   *
   * @throws IllegalStateException unless a test framework, such as JUnit, is running this thread
   */
  public static TestMode enable(Covenant covenant) {
    boolean isInTest =
        StackWalker.getInstance()
            .walk(frames ->
                frames.anyMatch(
                    frame -> FRAMEWORKS.stream().anyMatch(frame.getClassName()::startsWith)));
    if (!isInTest) {
      throw new IllegalStateException(
          "test mode is not safe against crashes; turn it on only from a test, in its own thread");
    }
    synchronized (covenant.setup) {
      if (covenant.setup.testMode == null) {
        covenant.setup.testMode = new TestMode();
      }
      return covenant.setup.testMode;
    }
  }

  /** The events of the committed transactions, oldest first. */
  public synchronized List<Event> events() {
    return List.copyOf(events);
  }

  /** The operations of the committed transactions, oldest first. */
  public synchronized List<Operation> operations() {
    return List.copyOf(operations);
  }

  /** Forgets the events, the operations and the used keys. */
  public synchronized void clear() {
    events.clear();
    operations.clear();
    used.clear();
  }

  /** Holds the key and returns null, or returns the id of the transaction that used it. */
  synchronized String claim(String key, String id, long waitMs) {
    long until = System.nanoTime() + MILLISECONDS.toNanos(waitMs);
    try {
      while (held.containsKey(key)) {
        if (until - System.nanoTime() <= 0) {
          throw new KeyInUseException(null);
        }
        NANOSECONDS.timedWait(this, until - System.nanoTime());
      }
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new KeyInUseException(e);
    }
    if (!used.containsKey(key)) {
      held.put(key, id);
    }
    return used.get(key);
  }

  synchronized void checkRoom() {
    if (events.size() + operations.size() + used.size() >= MAX_RECORDS) {
      throw new TransactionAbortedException(
          "TOO_LARGE", "test mode has " + MAX_RECORDS + " records; call clear() between tests");
    }
  }

  /** The key may be null. */
  synchronized void committed(String id, String key, Work work) {
    events.addAll(work.events);
    work.operations.forEach((to, operation) -> operations.add(new Operation(to, operation)));
    if (key != null) {
      used.put(key, id);
    }
  }

  synchronized void release(String id) {
    held.values().remove(id);
    notifyAll();
  }
}
