package covenant.jta;

import java.util.concurrent.atomic.AtomicLong;

/** What one statement has done to one setting. */
final class Change {
  /** Ends the name under which the call of a function is recorded. */
  static final String CALL = "()";

  private static final AtomicLong CLOCK = new AtomicLong();

  final String name;
  final Seat seat;
  final Sent sent;

  /** Changes with equal keys give equal values. */
  final Object key;

  long time = tick();

  /** What its seat had before, or null. */
  Change earlier;

  /** What the session had before, or null. */
  Change covered;

  /** It preceded the first work of its seat, so nobody would make it again after an abort. */
  boolean isSetUp;

  /** The application's DataSource has made it. */
  boolean isHooked;

  boolean hasEnded;
  boolean isDropped;

  private final Settings settings;
  private final boolean isLocal;

  Change(String name, boolean isLocal, Seat seat, Sent sent, Object key, Settings settings) {
    this.name = name;
    this.isLocal = isLocal;
    this.seat = seat;
    this.sent = sent;
    this.key = key;
    this.settings = settings;
  }

  /** A number that is greater than all earlier ones. */
  static long tick() {
    return CLOCK.incrementAndGet();
  }

  /** The function in the name of a change, or null. */
  static String functionOf(String name) {
    return name.endsWith(CALL) ? name.substring(0, name.length() - CALL.length()) : null;
  }

  /** Whether it may have changed any setting. */
  boolean isOpaque() {
    return name.equals(Scan.ANY) || name.endsWith(CALL);
  }

  boolean isLasting() {
    return name.endsWith(CALL) ? settings.isLasting(functionOf(name)) : !isLocal;
  }

  /** Whether its statement may be sent again. */
  boolean canRepeat() {
    return name.endsWith(CALL) ? isLasting() : key == sent;
  }

  /** This change, or else the newest earlier one that its seat still counts on, or null. */
  Change kept() {
    Change change = this;
    while (change != null && (change.isDropped || (change.hasEnded && !change.isLasting()))) {
      change = change.earlier;
    }
    return change;
  }
}
