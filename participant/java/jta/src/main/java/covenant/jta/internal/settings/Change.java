package covenant.jta.internal.settings;

import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;

/** What one statement has done to one setting. */
public final class Change {
  /** Ends the name under which the call of a function is recorded. */
  public static final String CALL = "()";

  private static final AtomicLong CLOCK = new AtomicLong();

  public final String name;
  public final Seat seat;
  public final Sent sent;

  /** Changes with equal keys give equal values. */
  public final Object key;

  /** When the session got it. */
  public long time = tick();

  /** What the session had before, or null. */
  public Change covered;

  /** This change or an earlier one, if that holds for all seats. Else null. */
  public Change common;

  /** It preceded the first work of its seat, so nobody would make it again after an abort. */
  public boolean isSetUp;

  /** The application's DataSource has made it. */
  public boolean isHooked;

  public boolean hasEnded;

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
  public static long tick() {
    return CLOCK.incrementAndGet();
  }

  /** The same change, for a session that gets it again. */
  public Change again() {
    return new Change(name, isLocal, seat, sent, key, settings);
  }

  public boolean isCall() {
    return name.endsWith(CALL);
  }

  private String function() {
    return name.substring(0, name.length() - CALL.length());
  }

  /** False for the call of a function that is not known to set anything. */
  public boolean isReal() {
    return !isCall() || settings.isSetter(function());
  }

  public boolean isLasting() {
    return isCall() ? settings.isLasting(function()) : !isLocal;
  }

  /** Whether its statement may be sent again. */
  boolean canRepeat() {
    return key == sent && (!isCall() || isLasting());
  }

  /** The change of this setting that holds for all seats, because JTA has one session. Or null. */
  public Change forAll() {
    while (common != null && common.hasEnded) {
      common = common.covered == null ? null : common.covered.common;
    }
    return common;
  }

  /** Whether the order of two changes matters, although they have different names. */
  public boolean mayOverlap(Change other) {
    boolean isOpaque =
        isCall() || other.isCall() || name.equals(Scan.ALL) || other.name.equals(Scan.ALL);
    return isOpaque && isReal() && other.isReal();
  }

  /** What equal changes share. */
  public List<Object> id() {
    return List.of(name, key);
  }

  /** Whether it has a time, which follows those of the wanted changes that it may have replaced. */
  public boolean isAmong(Map<List<Object>, Long> times, Collection<Change> wanted) {
    return times.containsKey(id())
        && wanted.stream()
            .filter(one -> one.time < time && !one.sent.equals(sent) && mayOverlap(one))
            .allMatch(one -> times.getOrDefault(one.id(), 0L) <= times.get(id()));
  }

  public boolean isIn(Map<String, Change> inForce) {
    return inForce.containsKey(name) && inForce.get(name).key.equals(key);
  }
}
