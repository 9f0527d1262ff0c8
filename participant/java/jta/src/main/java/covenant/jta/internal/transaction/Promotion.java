package covenant.jta.internal.transaction;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import covenant.jta.AbortedException;
import covenant.jta.TransactionAbortedException;
import covenant.jta.internal.protocol.Directory;
import covenant.jta.internal.protocol.Global;
import covenant.jta.internal.protocol.Limits;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.ReentrantLock;

/** Makes a single-database transaction global, when it first needs the coordinator. */
public final class Promotion {
  private final Core core;
  private final Setup setup;
  private final State state;

  /** Held instead of the monitor while the coordinator is asked, so that a rollback never waits. */
  private final ReentrantLock asking = new ReentrantLock();

  /**
   * Held while the first branch is announced, and while a child begins. Otherwise the child would
   * take the announcement for a running statement of the application.
   */
  public final ReentrantLock announcing = new ReentrantLock();

  /** Null until the transaction is global, or a branch has needed its XA id. */
  volatile Global whole;

  /** The transaction could not become global, and a new run could. */
  public volatile boolean isWorthRepeating;

  /** A timeout that applies only once the transaction is global. */
  public volatile long timeoutMs = Limits.NONE;

  /** The branch that was used first. It is null if an XAResource came first, or nothing did. */
  private volatile Branch first;

  /** The transaction has become global, and no thread has begun to announce the first branch. */
  private final AtomicBoolean isFirstDue = new AtomicBoolean();

  private String firstName;
  private boolean isUsed;

  /** The first use, and the deadline of the global transaction, by System.nanoTime. */
  private long usedAt;

  private long until;

  Promotion(Core core) {
    this.core = core;
    this.setup = core.setup;
    this.state = core.state;
  }

  /** Makes this a part of the transaction that a caller has begun. */
  void join(Global callers) {
    whole = callers;
    state.isGlobal = true;
  }

  /**
   * Lets a branch take part, and {@link #getReady} must follow. If it cannot take part, the whole
   * transaction fails.
   */
  void admit(Branch branch) {
    if (admitAsFirst(branch, branch.name)) {
      return;
    }
    try {
      if (!state.isTest) {
        branch.checkSupported();
      }
      if (state.staysAlone) {
        branch.isReadOnly = true;
        return;
      }
      widen();
      if (!state.isTest) {
        branch.identity = entry(branch.name).identity();
      }
    } catch (AbortedException e) {
      throw state.fail(e);
    }
  }

  /** The same for a branch in an XA resource. */
  void admit(String resource) {
    if (admitAsFirst(null, resource)) {
      return;
    }
    checkNotAlone("the XA resource " + resource);
    becomeGlobal();
    try {
      if (!state.isTest) {
        entry(resource);
      }
    } catch (AbortedException e) {
      throw state.fail(e);
    }
  }

  private boolean admitAsFirst(Branch branch, String name) {
    asking.lock();
    try {
      if (firstName != null || state.isGlobal) {
        return false;
      }
      noteUse();
      first = branch;
      firstName = name;
      if (branch == null ? !state.isTest : branch.needsXaIdToOpen()) {
        whole = wholeBy(setup.directory.guess(name, state.leftMs()));
      }
      return true;
    } finally {
      asking.unlock();
    }
  }

  /** Makes the transaction global. If that fails, so does the whole transaction. */
  void becomeGlobal() {
    widen();
    announceFirstDuring(null);
  }

  private void widen() {
    asking.lock();
    try {
      if (state.isGlobal) {
        return;
      }
      checkNotAlone("an event, an operation or a call");
      noteUse();
      if (!state.isTest) {
        askCoordinator();
        state.until = until;
      }
      isFirstDue.set(first != null);
      state.isGlobal = true;
      core.branches().forEach(Branch::followDeadline);
    } catch (AbortedException e) {
      throw state.fail(e);
    } finally {
      asking.unlock();
    }
  }

  /** Runs a step that opens or announces a branch. Another one may take a lock right after that. */
  void getReady(Branch branch, Runnable step) {
    if (branch != first && branch.hasWork()) {
      announceFirstDuring(step);
      return;
    }
    step.run();
    if (branch == first && state.isGlobal && !branch.told.isBehind()) {
      isFirstDue.set(false);
    }
  }

  /**
   * Tells the first branch that the transaction has become global, if that is due. A step in
   * another database, unless it is null, runs at the same time, so that they share a round trip.
   */
  private void announceFirstDuring(Runnable step) {
    if (!isFirstDue.getAndSet(false)) {
      if (step != null) {
        step.run();
      }
      return;
    }
    announcing.lock();
    // Its statement may wait for a lock, and the coordinator would not see a cycle through that.
    // The wait ends at the latest when the connection is cut, soon after the deadline.
    first.use.lock();
    try {
      // If this thread is inside a call of that driver, a worker would wait for the driver's lock.
      boolean isFree = step != null && first.use.getHoldCount() == 1;
      boolean isForWorker = isFree && first.told.isBehind() && setup.isWorthAThread(List.of(first));
      var job = isForWorker ? setup.background.start(this::announceFirst) : null;
      try {
        if (job == null) {
          first.announceUnlessStreaming();
        }
        if (step != null) {
          step.run();
        }
      } finally {
        if (job != null) {
          job.join();
        }
      }
    } finally {
      first.use.unlock();
      announcing.unlock();
    }
    if (step != null) {
      state.check();
    }
  }

  /** A failure is left in the state, where the application's thread finds it. */
  private void announceFirst() {
    try {
      first.announceUnlessStreaming();
    } catch (RuntimeException e) {
      first.errors.explain(e);
    }
  }

  /** Gives up becoming global, unless a key, a child or the coordinator needs this branch whole. */
  public boolean stayAlone(Branch branch) {
    asking.lock();
    try {
      boolean isAlone = branch == first && !state.isGlobal && core.key == null;
      boolean mayStay = isAlone && state.allowsImplicitCommits && state.innermost == state.root;
      state.staysAlone |= mayStay;
      return mayStay;
    } finally {
      asking.unlock();
    }
  }

  /** Whether the branch may only read, because the first one cannot be prepared any more. */
  public boolean isBystander(Branch branch) {
    return state.staysAlone && branch != first;
  }

  /** Fails the transaction if it can no longer commit together with a step. */
  public void checkNotAlone(String step) {
    if (state.staysAlone) {
      String what =
          state.hasCommittedPart
              ? "a statement such as TRUNCATE has committed a part of the work in %s"
              : "MySQL cannot prepare the work in %s, because it uses a temporary table";
      String why = what + ", so %s is refused; do that in a transaction of its own";
      throw state.fail("ENDED_BY_APPLICATION", why.formatted(first.name, step));
    }
  }

  private void noteUse() {
    if (isUsed) {
      return;
    }
    isUsed = true;
    usedAt = System.nanoTime();
    boolean isGiven = state.limits.timeoutMs() != Limits.NONE || timeoutMs != Limits.NONE;
    long longest =
        MILLISECONDS.toNanos(isGiven ? Global.MAX_DURATION_MS : Limits.DEFAULT_TIMEOUT_MS);
    long end =
        timeoutMs == Limits.NONE ? state.until : state.began + MILLISECONDS.toNanos(timeoutMs);
    until = usedAt + Math.min(longest, Math.min(end - usedAt, state.until - usedAt));
  }

  private void askCoordinator() {
    if (first != null) {
      first.checkSupported();
    }
    if (System.nanoTime() - until >= 0) {
      String why =
          "a transaction with a second database, a call or an event lasts at most %d ms here, and"
              + " this one is older; do less, or raise its timeout to at most 60 s";
      throw new TransactionAbortedException("DEADLINE_EXCEEDED", why.formatted(durationMs()));
    }
    String database = firstName == null ? setup.anyDatabase() : firstName;
    if (whole != null && whole.log().equals(Global.NO_LOG)) {
      setup.directory.lookUp(database, leftMs());
      isWorthRepeating = true;
      String why =
          "the coordinator did not answer when the transaction began in %s, so it can use only that"
              + " database, and is rolled back; the coordinator answers now, so a repeat will work:"
              + " run the transaction again";
      throw new TransactionAbortedException("COORDINATOR_UNREACHABLE", why.formatted(database));
    }
    Directory.Entry entry = entry(database);
    if (whole == null) {
      whole = wholeBy(entry);
    }
    if (first != null) {
      first.identity = entry.identity();
    }
  }

  private Directory.Entry entry(String database) {
    return setup.directory.lookUp(database, whole == null ? null : whole.log(), leftMs());
  }

  private long leftMs() {
    long leftNanos = (state.isGlobal ? state.until : until) - System.nanoTime();
    return Math.max(0, NANOSECONDS.toMillis(leftNanos)) + 1;
  }

  private long durationMs() {
    return Math.max(1, NANOSECONDS.toMillis(until - usedAt));
  }

  /** Without an entry the result names no log, so no coordinator accepts it. */
  private Global wholeBy(Directory.Entry entry) {
    long created = entry == null ? System.currentTimeMillis() : entry.msAt(usedAt);
    String log = entry == null ? Global.NO_LOG : entry.log();
    return new Global(state.id, created, created + durationMs(), log);
  }

  /** The header covenant-context for a call. */
  public String context(String child) {
    return wholeOrNone().writeContext(child);
  }

  /** As {@link Core#whole}, but in test mode the result names no log. */
  Global wholeOrNone() {
    return state.isTest ? wholeBy(null) : whole;
  }
}
