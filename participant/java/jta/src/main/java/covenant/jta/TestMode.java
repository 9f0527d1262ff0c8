package covenant.jta;

import com.google.protobuf.ByteString;
import covenant.jta.internal.transaction.TestRecords;
import covenant.v1.Types.Event;
import java.util.List;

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

  /** What a committed transaction would have sent to a participant. */
  public record Operation(String participant, ByteString operation) {}

  private final TestRecords records = new TestRecords();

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
      if (covenant.testMode == null) {
        covenant.testMode = new TestMode();
        covenant.setup.testMode = covenant.testMode.records;
      }
      return covenant.testMode;
    }
  }

  /** The events of the committed transactions, oldest first. */
  public List<Event> events() {
    return records.events();
  }

  /** The operations of the committed transactions, oldest first. */
  public List<Operation> operations() {
    return records.operations().stream()
        .map(one -> new Operation(one.getKey(), one.getValue()))
        .toList();
  }

  /** Forgets the events, the operations and the used keys. */
  public void clear() {
    records.clear();
  }
}
