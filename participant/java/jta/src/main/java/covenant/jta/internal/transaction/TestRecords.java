package covenant.jta.internal.transaction;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import com.google.protobuf.ByteString;
import covenant.jta.KeyInUseException;
import covenant.jta.TransactionAbortedException;
import covenant.jta.internal.protocol.Work;
import covenant.v1.Types.Event;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** Stands for the coordinator and the table of keys in test mode. */
public final class TestRecords {
  private static final int MAX_RECORDS = 1_000_000;

  private final List<Event> events = new ArrayList<>();
  private final List<Map.Entry<String, ByteString>> operations = new ArrayList<>();

  /** The id of the transaction that has committed with each key. */
  private final Map<String, String> used = new HashMap<>();

  /** The id of the open transaction that has claimed each key. */
  private final Map<String, String> held = new HashMap<>();

  public synchronized List<Event> events() {
    return List.copyOf(events);
  }

  /** Each operation after the name of its participant. */
  public synchronized List<Map.Entry<String, ByteString>> operations() {
    return List.copyOf(operations);
  }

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

  public synchronized void checkRoom() {
    if (events.size() + operations.size() + used.size() >= MAX_RECORDS) {
      throw new TransactionAbortedException(
          "TOO_LARGE", "test mode has " + MAX_RECORDS + " records; call clear() between tests");
    }
  }

  /** The key may be null. */
  public synchronized void committed(String id, String key, Work work) {
    events.addAll(work.events);
    work.operations.forEach((to, operation) -> operations.add(Map.entry(to, operation)));
    if (key != null) {
      used.put(key, id);
    }
  }

  public synchronized void release(String id) {
    held.values().remove(id);
    notifyAll();
  }
}
