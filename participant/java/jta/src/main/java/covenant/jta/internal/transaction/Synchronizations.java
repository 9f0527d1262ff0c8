package covenant.jta.internal.transaction;

import static java.lang.System.Logger.Level.WARNING;

import covenant.jta.Errors;
import covenant.jta.internal.support.Background;
import jakarta.transaction.Synchronization;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;

/** A transaction's callbacks. Interposed ones run last before completion, and first after it. */
public final class Synchronizations {
  /** Also ends callbacks that register one another for ever. */
  private static final int MAX_SYNCHRONIZATIONS = 100_000;

  private final List<Synchronization> regular = new ArrayList<>();
  private final List<Synchronization> interposed = new ArrayList<>();
  private int regularDone;
  private int interposedDone;

  /** Those of the parent, for a nested transaction; otherwise null. */
  private final Synchronizations outer;

  Synchronizations(Synchronizations outer) {
    this.outer = outer;
  }

  /** These and those of all ancestors. */
  public synchronized Stream<Synchronization> withOuter() {
    var own = Stream.of(List.copyOf(regular), List.copyOf(interposed)).flatMap(List::stream);
    return outer == null ? own : Stream.concat(own, outer.withOuter());
  }

  private synchronized int count() {
    return regular.size() + interposed.size() + (outer == null ? 0 : outer.count());
  }

  /** Takes over those of a child that has committed, and so gets no new ones. */
  public synchronized void addAll(Synchronizations child) {
    regular.addAll(child.regular);
    interposed.addAll(child.interposed);
  }

  public synchronized void add(Synchronization callback, boolean isInterposed) {
    if (count() >= MAX_SYNCHRONIZATIONS) {
      throw new IllegalStateException(
          "the transaction has "
              + MAX_SYNCHRONIZATIONS
              + " synchronizations, which is the maximum");
    }
    (isInterposed ? interposed : regular).add(Objects.requireNonNull(callback, "synchronization"));
  }

  /** The next one whose beforeCompletion has not run, or null. A callback may add more. */
  public synchronized Synchronization nextBefore() {
    if (regularDone < regular.size()) {
      return regular.get(regularDone++);
    }
    return interposedDone < interposed.size() ? interposed.get(interposedDone++) : null;
  }

  /** Runs them all. Returns the first error that is meant for the application, or null. */
  public Throwable afterCompletion(int status) {
    Throwable failure = null;
    List<Synchronization> all;
    synchronized (this) {
      all = new ArrayList<>(interposed);
      all.addAll(regular);
    }
    for (Synchronization callback : all) {
      try {
        callback.afterCompletion(status);
      } catch (Throwable e) {
        // JTA's commit cannot throw it, because its callers would repeat the work.
        Background.LOG.log(WARNING, "afterCompletion failed, which does not change the outcome", e);
        if (failure == null && Errors.reason(e).equals(Errors.CALLBACK_FAILED)) {
          failure = e;
        }
      }
    }
    return failure;
  }
}
