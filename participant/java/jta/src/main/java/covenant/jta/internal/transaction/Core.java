package covenant.jta.internal.transaction;

import covenant.jta.TransactionAbortedException;
import covenant.jta.internal.protocol.Directory;
import covenant.jta.internal.protocol.Global;
import covenant.jta.internal.protocol.Limits;
import covenant.jta.internal.protocol.Receipts;
import covenant.jta.internal.protocol.Work;
import covenant.v1.DatabaseOuterClass.Receipt;
import covenant.v1.Transaction;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Consumer;

/**
 * An open transaction, or a called service's part of one: its branches, its key and its calls.
 * {@code Completion} ends it.
 */
public final class Core {
  public final Setup setup;
  public final State state;
  public final Promotion promotion;
  public final Enlistments resources;

  /** The events, operations and receipts of the root, and of its children that have committed. */
  public final Work work;

  /** The name that the caller gave to this part; null if the transaction began here. */
  public final String child;

  /** A call to another service has begun, so branches may exist that no receipt has named. */
  public boolean hasCalled;

  public volatile boolean hasFailedCall;
  public volatile String key;

  /** The thread that has suspended the transaction, or null. */
  public volatile Thread suspendedBy;

  private final List<Branch> branches = new ArrayList<>(2);

  /** Held instead of the monitor while a connection is borrowed, so that a rollback never waits. */
  private final ReentrantLock opening = new ReentrantLock();

  private int isolation = Branch.DEFAULT_ISOLATION;
  private volatile boolean isReadOnly;

  private Core(Setup setup, String id, Limits limits, String child) {
    this.setup = setup;
    this.state = new State(setup, id, limits);
    this.work = state.root.work;
    this.child = child;
    this.promotion = new Promotion(this);
    this.resources = new Enlistments(this);
  }

  public static Core begin(Setup setup, long firstRunMs, Limits limits) {
    return new Core(setup, Global.newId(firstRunMs), limits, null);
  }

  public static Core join(Setup setup, String header) {
    Global.Context context = Global.readContext(header);
    if (context == null) {
      throw new TransactionAbortedException(
          "BAD_CONTEXT", "the header covenant-context is malformed");
    }
    Global whole = context.whole();
    long durationMs = whole.deadline() - whole.created();
    if (durationMs <= 0 || durationMs > Global.MAX_DURATION_MS) {
      String why = "the context lasts %d ms; give 1 to %d";
      throw new TransactionAbortedException(
          "BAD_CONTEXT", why.formatted(durationMs, Global.MAX_DURATION_MS));
    }
    long leftMs = setup.testMode == null ? leftMs(setup, whole) : leftInTestMode(whole);
    Limits limits = new Limits(leftMs, setup.limits.lockTimeoutMs());
    Core core = new Core(setup, whole.id(), limits, context.child());
    core.promotion.join(whole);
    core.state.check();
    return core;
  }

  private static long leftMs(Setup setup, Global whole) {
    long durationMs = whole.deadline() - whole.created();
    Directory.Entry entry = setup.directory.lookUp(setup.anyDatabase(), whole.log(), durationMs);
    long leftMs = whole.deadline() - entry.msAt(System.nanoTime());
    // The two clocks are estimates of the same one, so they differ by far less than this margin.
    if (leftMs > 2 * Global.MAX_DURATION_MS) {
      throw new TransactionAbortedException("BAD_CONTEXT", "the context begins in the future");
    }
    return Math.max(0, leftMs);
  }

  private static long leftInTestMode(Global whole) {
    if (!whole.log().equals(Global.NO_LOG)) {
      String why = "this service is in test mode, and its caller is not; use it in both or neither";
      throw new TransactionAbortedException("OTHER_LOG", why);
    }
    return Limits.NONE;
  }

  /** The id, times and log that all branches share. It is null until the transaction needs them. */
  public Global whole() {
    return promotion.whole;
  }

  /** A new branch number. The root's begin with ffffff, because every commit includes them. */
  String newNumber() {
    return child == null ? "ffffff" + Global.randomHex(6) : Global.randomHex(12);
  }

  /** The branch in a database, which borrows its connection at the first use. */
  public Branch branch(Database source) {
    opening.lock();
    try {
      state.check();
      Branch branch = find(source);
      return branch != null ? branch : enlist(source, null, null, one -> {});
    } finally {
      opening.unlock();
    }
  }

  /**
   * Makes a connection of the application the branch in a database, unless there is one already.
   *
   * @param adopted gets the new branch, before any other thread can end it
   * @param toOwner runs when the branch no longer needs the connection
   */
  public void adopt(Database source, Connection own, Consumer<Branch> adopted, Runnable toOwner) {
    opening.lock();
    try {
      state.check();
      if (find(source) == null) {
        enlist(source, own, toOwner, adopted);
      }
    } finally {
      opening.unlock();
    }
  }

  public synchronized List<Branch> branches() {
    return List.copyOf(branches);
  }

  public boolean has(Database source) {
    return find(source) != null;
  }

  private synchronized Branch find(Database source) {
    for (Branch branch : branches) {
      if (branch.source == source) {
        return branch;
      }
    }
    return null;
  }

  private Branch enlist(
      Database source, Connection own, Runnable toOwner, Consumer<Branch> enlisted) {
    Branch branch;
    try {
      branch = source.newBranch(this, own == null ? source.connect() : own, toOwner);
    } catch (SQLException | RuntimeException e) {
      setup.failures.report(state, source.name(), Failures.codeOfConnecting(e));
      String why = "there is no connection to " + source.name() + ": " + e.getMessage();
      throw state.fail(new TransactionAbortedException("DATABASE_UNREACHABLE", why, e));
    }
    synchronized (this) {
      if (state.hasEnded) {
        // Another thread has ended the transaction meanwhile.
        branch.lease.giveBack();
        state.checkOpen();
      }
      branch.isolation = isolation;
      branch.isReadOnly = isReadOnly;
      branches.add(branch);
      branch.followDeadline();
      enlisted.accept(branch);
    }
    return branch;
  }

  /**
   * Fails the transaction once it is certain to prepare in more databases than a commit can list.
   * The receipts of an open child do not count yet, because it may be aborted.
   */
  public synchronized void checkWidth() {
    if (branches.size() + work.databases().size() <= Work.MAX_DATABASES || state.isTest) {
      return;
    }
    Set<String> listed = new HashSet<>(work.databases());
    for (Branch one : branches) {
      if (one.mustBeListed || (one.hasWritten && one.mayWrite())) {
        listed.add(one.name);
      }
    }
    if (listed.size() > Work.MAX_DATABASES) {
      String why =
          "the transaction writes to more than %d databases; split the work into smaller transactions";
      throw state.fail("TOO_LARGE", why.formatted(Work.MAX_DATABASES));
    }
  }

  public static int checkIsolation(State state, int level) {
    if (level != Connection.TRANSACTION_READ_UNCOMMITTED
        && level != Connection.TRANSACTION_READ_COMMITTED
        && level != Connection.TRANSACTION_REPEATABLE_READ
        && level != Connection.TRANSACTION_SERIALIZABLE) {
      String why =
          "the isolation level is " + level + "; give one of java.sql.Connection's four levels";
      throw state.fail("BAD_ARGUMENT", why);
    }
    return level;
  }

  public synchronized void setIsolation(int level) {
    state.checkOpen();
    if (branches.stream().anyMatch(branch -> branch.isolation != level)) {
      checkNoBranch("the isolation level");
    }
    isolation = checkIsolation(state, level);
  }

  public synchronized void setReadOnly() {
    checkNoBranch("read-only mode");
    isReadOnly = true;
  }

  private void checkNoBranch(String what) {
    state.checkOpen();
    if (!branches.isEmpty()) {
      throw state.fail(
          "BAD_ARGUMENT",
          "the transaction has used a database or claimed a key; set " + what + " before that");
    }
  }

  /** Adds an event or an operation. If that is refused, the whole transaction fails. */
  public void add(Scope scope, Consumer<Work> addition) {
    state.check(scope);
    if (isReadOnly) {
      throw state.fail("READ_ONLY", "a read-only transaction has no events and no operations");
    }
    promotion.becomeGlobal();
    synchronized (this) {
      state.check(scope);
      try {
        addWithinLimits(scope, addition);
      } catch (RuntimeException e) {
        throw state.fail(new TransactionAbortedException("BAD_ARGUMENT", e.getMessage(), e));
      }
    }
  }

  /** Adds to a copy of all open scopes' work first, because the limits count that work together. */
  private void addWithinLimits(Scope scope, Consumer<Work> addition) {
    if (state.innermost != state.root) {
      addition.accept(state.innermost.allWork());
    }
    addition.accept(scope.work);
  }

  /** Begins a call to another service. */
  public OpenCall openCall(Scope scope, String target) {
    state.check(scope);
    promotion.becomeGlobal();
    OpenCall call = new OpenCall(scope, Global.randomHex(16), target);
    synchronized (this) {
      begin(scope, call);
      hasCalled = true;
    }
    return call;
  }

  /** Keeps a scope from committing until a call or a parallel block has ended. */
  public synchronized void begin(Scope scope, Object task) {
    state.check(scope);
    scope.unfinished.add(task);
  }

  /** Ends what {@link #begin} began. Returns false if that call or block had ended before. */
  public synchronized boolean finish(Scope scope, Object task) {
    return scope.unfinished.remove(task);
  }

  /** Adds a successful call's receipt, or rolls a failed call's back. Only the first end counts. */
  public synchronized void endCall(OpenCall call, String header, boolean isSuccess) {
    Scope scope = call.scope();
    if (!finish(scope, call)) {
      return;
    }
    Receipt receipt = Receipts.read(header, call.child());
    hasFailedCall |= !isSuccess;
    if (!isSuccess || state.hasEnded || !scope.isOpen()) {
      release(receipt);
      if (isSuccess) {
        state.check(scope);
      }
      return;
    }
    if (state.isTest) {
      // The service is a mock, which has no receipt, or has committed its own work.
      return;
    }
    if (receipt == null) {
      String what = header == null ? "no receipt" : "a receipt that is malformed or another call's";
      String wayOut =
          "give it Covenant's middleware, and let proxies pass the header covenant-receipt";
      throw state.fail("RECEIPT_MISSING", "a service answered with " + what + "; " + wayOut);
    }
    // The receipt's branches are added first, so that they are rolled back if the rest is refused.
    List<Transaction.Branch> others = scope.work.addListsOf(receipt, whole());
    try {
      addWithinLimits(
          scope,
          to -> {
            others.forEach(one -> to.addOperation(one.getParticipant(), one.getOperation()));
            to.addEvents(receipt.getEventsList());
          });
    } catch (IllegalArgumentException e) {
      throw state.fail(new TransactionAbortedException("RECEIPT_REFUSED", e.getMessage(), e));
    }
    scope.tree.addCall(call.target(), receipt);
    checkWidth();
  }

  public synchronized void closeCall(OpenCall call) {
    if (finish(call.scope(), call) && call.scope().isOpen()) {
      state.fail("CALL_OPEN", "a call was closed before its end; call accept or drop first");
    }
  }

  /** Gives up a child's work, and has the branches of its receipts rolled back. */
  public synchronized List<CompletableFuture<Void>> drop(Scope child) {
    child.phase = Scope.Phase.ABORTED;
    return setup.release(whole(), child.work);
  }

  /** Has the branches of a receipt rolled back, unless it is null. */
  public void release(Receipt receipt) {
    if (receipt != null && !state.isTest) {
      Work dropped = new Work();
      dropped.addListsOf(receipt, whole());
      setup.release(whole(), dropped);
    }
  }

  /** Forbids any further use, and returns the branches. Throws if they cannot be prepared. */
  public synchronized List<Branch> endForCommit() {
    state.check();
    state.hasEnded = true;
    if (state.innermost != state.root) {
      throw state.fail("NESTED", "a nested transaction is still open; end it before the commit");
    }
    if (!state.root.unfinished.isEmpty()) {
      throw state.fail(
          "CALL_OPEN",
          "a call to another service is still open; wait for its response before the commit");
    }
    boolean isBusy = opening.isLocked();
    for (Branch branch : branches) {
      isBusy |= branch.isBusy();
    }
    if (isBusy) {
      throw state.fail(
          "STILL_RUNNING",
          "a statement is still running in another thread; wait for it before the commit");
    }
    // A statement that ended just now may have failed the transaction.
    state.checkUnfailed();
    return branches;
  }

  /** Forbids any further use, aborts the open children, and returns the branches. */
  public synchronized List<Branch> end() {
    state.hasEnded = true;
    for (Scope open = state.innermost; open != state.root; open = open.parent) {
      drop(open);
      // The root cannot have committed, so these callbacks hear of the rollback with its own.
      state.root.synchronizations.addAll(open.synchronizations);
    }
    state.innermost = state.root;
    return branches;
  }
}
