package covenant.jta;

import static jakarta.transaction.Status.STATUS_ACTIVE;
import static jakarta.transaction.Status.STATUS_COMMITTED;
import static jakarta.transaction.Status.STATUS_MARKED_ROLLBACK;
import static jakarta.transaction.Status.STATUS_PREPARING;
import static jakarta.transaction.Status.STATUS_ROLLEDBACK;
import static jakarta.transaction.Status.STATUS_ROLLING_BACK;
import static jakarta.transaction.Status.STATUS_UNKNOWN;

import com.google.protobuf.ByteString;
import covenant.v1.Types.Event;
import jakarta.transaction.HeuristicMixedException;
import jakarta.transaction.RollbackException;
import jakarta.transaction.Synchronization;
import jakarta.transaction.SystemException;
import jakarta.transaction.Transaction;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Supplier;
import javax.transaction.xa.XAResource;

/**
 * One transaction. Beyond JTA it has a key, events, operations and calls. If one of those methods
 * throws {@link AbortedException}, the transaction cannot commit, even if that is caught.
 *
 * <p>A nested transaction is an object of this class too, and what is added through it belongs to
 * that child, in whichever thread. As JTA requires, all objects of one transaction are equal.
 */
public final class CovenantTransaction implements Transaction {
  final Core core;
  final Completion completion;
  final CovenantTransactionManager transactions;
  final Scope scope;

  /** The outermost transaction, or this one. Only the root has a status and can be ended. */
  final CovenantTransaction root;

  /** In the root, the thread that has suspended the transaction. Otherwise it is null. */
  volatile Thread suspendedBy;

  private final AtomicBoolean isEnding = new AtomicBoolean();

  /** The library ends this transaction after a block or a request. The application may not. */
  private final boolean isManaged;

  private volatile int status = STATUS_ACTIVE;
  private volatile Throwable callbackFailure;

  /** Gives a framework its state back at the resume. It is set while this is suspended. */
  volatile Runnable resumeInFramework;

  CovenantTransaction(CovenantTransactionManager transactions, Core core, boolean isManaged) {
    this.transactions = transactions;
    this.core = core;
    this.completion = new Completion(core);
    this.isManaged = isManaged;
    this.scope = core.state.root;
    this.root = this;
  }

  CovenantTransaction(CovenantTransaction parent, Scope scope) {
    this.transactions = parent.transactions;
    this.core = parent.core;
    this.completion = parent.completion;
    this.isManaged = true;
    this.scope = scope;
    this.root = parent.root;
  }

  /** The id under which the coordinator and its operators know this transaction. */
  public String id() {
    return core.state.id;
  }

  /** The time until the deadline, at least a millisecond. Without a deadline it is 24 days. */
  public Duration timeLeft() {
    return Duration.ofMillis(core.state.leftMs());
  }

  /** After a commit: the databases and participants where the effects are not visible yet. */
  public List<String> pending() {
    return completion.pending;
  }

  /** Whether this is a called service's part, which never learns the outcome. */
  public boolean isCalled() {
    return core.child != null;
  }

  /** Throws what a callback has thrown after the commit, if {@link Errors} has marked that. */
  @SuppressWarnings("unchecked") // Other languages throw checked exceptions without declaring them.
  public <E extends Throwable> void throwCallbackFailure() throws E {
    if (root.callbackFailure != null) {
      throw (E) root.callbackFailure;
    }
  }

  /** Sets a level of {@link java.sql.Connection} for all databases, before the first is used. */
  public void setIsolation(int level) {
    core.setIsolation(level);
  }

  /** Makes the databases with an agent refuse writes. Call it before the first is used. */
  public void setReadOnly() {
    core.setReadOnly();
  }

  /**
   * Sets the time from the begin to the deadline that this transaction gets if it becomes global.
   * It is for a framework that enforces its timeout by itself. Call it before any other work.
   */
  public void setGlobalTimeout(Duration timeout) {
    core.promotion.timeoutMs = core.state.limits.with(timeout, null).timeoutMs();
  }

  /**
   * Lets MySQL and MariaDB commit at statements such as TRUNCATE, as long as there is no key,
   * event, call or second database. It is for a framework whose own transactions allow that. After
   * such a statement the other databases are read-only, and the rest is refused.
   */
  public void allowImplicitCommits() {
    core.state.allowsImplicitCommits = !isManaged && !core.state.isTest;
  }

  /**
   * Makes this transaction take effect at most once for the key. Call it before any other work.
   *
   * @throws AlreadyDoneException if the key has taken effect
   * @throws KeyInUseException if another transaction still holds the key after the lock timeout
   */
  public void claim(String key) {
    Keys.claim(core, key);
  }

  /**
   * Fails the whole transaction, and returns the error to throw. It is for a framework that refuses
   * work which cannot take part, such as a message to a broker.
   */
  public AbortedException refuse(String code, String message) {
    return core.state.fail(code, message);
  }

  /** As {@link #refuse}, for work that may have taken effect by itself. */
  public void refuseTooLate(String code, String message) {
    core.state.failPartly(code, message, null);
  }

  /** Publishes an event with the commit. Its subject is the key, or else the transaction's id. */
  public void emit(String type, String json) {
    addEvent(() -> {
      Event.Builder event =
          Event.newBuilder().setType(type).setSubject(core.key == null ? id() : core.key);
      event.setContentType("application/json").setData(ByteString.copyFromUtf8(json));
      return event.build();
    });
  }

  /** Publishes an event with the commit. */
  public void emit(Event event) {
    addEvent(() -> event);
  }

  private void addEvent(Supplier<Event> event) {
    core.add(own(), work -> work.addEvents(List.of(event.get())));
    scope.tree.emitted();
  }

  /** Returns this scope. Using a parent inside its child is ambiguous, so that fails. */
  private Scope own() {
    CovenantTransaction current = transactions.getTransaction();
    if (current != null && current.scope != scope && current.scope.isWithin(scope)) {
      throw core.state.fail(
          "NESTED",
          "a parent was used inside its nested transaction; use the child there, and begin the"
              + " parent's calls before it, with inParallel");
    }
    if (transactions.connectionHook != null) {
      transactions.connectionHook.changed();
    }
    return scope;
  }

  /** Adds the operation for a participant that is not a database, such as a ledger. */
  public void operation(String participant, byte[] operation) {
    core.add(
        own(),
        work -> {
          if (core.setup.hasName(participant)) {
            throw new IllegalArgumentException(
                participant + " is a database, which takes no operation; use its data source");
          }
          work.addOperation(participant, ByteString.copyFrom(operation));
        });
    scope.tree.used(participant);
  }

  /** As {@link #call(String)}, without a name. */
  public Call call() {
    return call("");
  }

  /**
   * Begins a call to a service that takes part in this transaction. Any thread may make it.
   *
   * @param target its name in the transaction's tree, such as a gRPC method
   */
  public Call call(String target) {
    return core.openCall(own(), target);
  }

  /**
   * Runs a block in a nested transaction. If the block throws, its SQL, events, operations and
   * calls are undone, and this transaction can go on.
   *
   * @param name shown in the transaction's tree, up to 64 bytes; may be null
   * @throws E the block's own exception, after the child's abort
   * @throws AbortedException if the child could not commit, or the whole transaction has failed
   */
  public <T, E extends Exception> T nested(String name, Block<T, E> block) throws E {
    try (Nested child = beginNested(name)) {
      T value = block.run(child.transaction());
      child.commit();
      return value;
    }
  }

  /** As {@link #nested}, for code that is not one block. Close the result in this thread. */
  public Nested beginNested(String name) {
    own();
    return new Nested(this, name);
  }

  /**
   * Runs a block that calls other services in another thread. Its calls belong to this transaction
   * or child, whatever children begin meanwhile. Wait for the result before this one commits.
   */
  public <T> CompletableFuture<T> inParallel(Executor executor, Block<T, ?> block) {
    CompletableFuture<T> result = new CompletableFuture<>();
    core.begin(own(), result);
    try {
      executor.execute(() -> runFor(result, block));
    } catch (RuntimeException e) {
      core.finish(scope, result);
      throw e;
    }
    return result;
  }

  private <T> void runFor(CompletableFuture<T> result, Block<T, ?> block) {
    try {
      T value;
      CovenantTransaction other = transactions.bind(this);
      try {
        Runnable leave = transactions.visitInFramework();
        try {
          value = block.run(this);
        } finally {
          leave.run();
        }
      } finally {
        transactions.bind(other);
        core.finish(scope, result);
      }
      result.complete(value);
    } catch (Exception | Error e) {
      result.completeExceptionally(e);
    }
  }

  /**
   * Commits.
   *
   * @throws RollbackException if it was rolled back. Its cause is an {@link AbortedException},
   *     whose effect says whether the database could undo everything.
   * @throws UnknownOutcomeException if it may have committed, or may still commit
   * @throws HeuristicMixedException if a branch of this transaction, or of an earlier one with its
   *     key, was decided manually or lost
   */
  @Override
  public void commit() throws RollbackException, HeuristicMixedException, UnknownOutcomeException {
    checkUnmanaged();
    try {
      finish();
    } catch (AbortedException e) {
      RollbackException rolledBack = new RollbackException(e.getMessage());
      rolledBack.initCause(e);
      throw rolledBack;
    }
  }

  @Override
  public void rollback() {
    checkUnmanaged();
    abort();
  }

  /** Commits. In a called service, it prepares the branches and writes the caller's receipt. */
  void finish() throws HeuristicMixedException, UnknownOutcomeException {
    beginEnd();
    int outcome = STATUS_ROLLEDBACK;
    Exception failure = null;
    try {
      beforeCompletion();
      beginPreparing();
      // Only an AbortedException shows that nothing took effect.
      outcome = STATUS_UNKNOWN;
      completion.finish();
      // A called service never learns the outcome.
      outcome = core.child == null ? STATUS_COMMITTED : STATUS_UNKNOWN;
    } catch (AbortedException e) {
      outcome = STATUS_ROLLEDBACK;
      failure = core.state.own(e);
    } catch (HeuristicMixedException | UnknownOutcomeException e) {
      failure = e;
      throw e;
    } finally {
      complete(outcome, failure);
    }
    if (failure instanceof AbortedException aborted) {
      completion.checkNoDissent();
      // The rollback may have found a partial effect.
      throw Objects.requireNonNullElse(core.state.partialEffect, aborted);
    }
  }

  void abort() {
    beginEnd();
    status = STATUS_ROLLING_BACK;
    complete(STATUS_ROLLEDBACK, core.state.failure());
  }

  private void checkUnmanaged() {
    if (root != this || (isManaged && isActive())) {
      String why =
          "this transaction ends with its block or its request; throw, or call setRollbackOnly()";
      throw new SecurityException(why, core.state.fail("ENDED_BY_APPLICATION", why));
    }
  }

  private void beginEnd() {
    if (!isEnding.compareAndSet(false, true)) {
      throw ending();
    }
  }

  /** The callbacks may open branches and make calls, so they run in this transaction. */
  private void beforeCompletion() {
    CovenantTransaction other = transactions.bind(this);
    try {
      for (Synchronization next = nextBefore(); next != null; next = nextBefore()) {
        try {
          next.beforeCompletion();
        } catch (Exception e) {
          AbortedException explained = core.state.explain(e);
          String why = "work before the commit, such as a flush, failed: " + e;
          throw explained != null
              ? explained.of(core.state.id)
              : new TransactionAbortedException("BEFORE_COMPLETION_FAILED", why, e);
        }
      }
    } finally {
      transactions.bind(other);
    }
  }

  private Synchronization nextBefore() {
    core.state.check();
    checkUnmarked();
    return scope.synchronizations.nextBefore();
  }

  private void beginPreparing() {
    // Under this monitor, setRollbackOnly either precedes the last check or is refused.
    synchronized (core) {
      checkUnmarked();
      status = STATUS_PREPARING;
    }
  }

  private void checkUnmarked() {
    if (scope.isRollbackOnly) {
      throw new TransactionAbortedException(
          "ROLLBACK_ONLY", "the transaction was marked for rollback");
    }
  }

  private void complete(int outcome, Exception failure) {
    try {
      completion.cleanUp();
    } finally {
      status = outcome;
      transactions.unbind(this);
      Observations.report(core, outcome, failure);
      callbackFailure = scope.synchronizations.afterCompletion(outcome);
    }
  }

  boolean isActive() {
    return root.status == STATUS_ACTIVE;
  }

  private void checkActive() {
    if (!isActive()) {
      throw ending();
    }
  }

  private IllegalStateException ending() {
    return new IllegalStateException("the transaction " + id() + " is ending, or has ended");
  }

  @Override
  public int getStatus() {
    int now = root.status;
    return now == STATUS_ACTIVE && (scope.isMarked() || core.state.isDoomed())
        ? STATUS_MARKED_ROLLBACK
        : now;
  }

  /** In a nested transaction, this marks only that child. */
  @Override
  public void setRollbackOnly() {
    synchronized (core) {
      int now = root.status;
      // Frameworks call this while they handle the failure of a transaction that has rolled back.
      if (now != STATUS_ACTIVE && now != STATUS_ROLLING_BACK && now != STATUS_ROLLEDBACK) {
        throw ending();
      }
      scope.heir().isRollbackOnly = true;
    }
  }

  @Override
  public void registerSynchronization(Synchronization callback) throws RollbackException {
    checkActive();
    if (getStatus() == STATUS_MARKED_ROLLBACK) {
      throw new RollbackException("the transaction " + id() + " is marked for rollback");
    }
    register(callback, false);
  }

  void register(Synchronization callback, boolean isInterposed) {
    synchronized (core) {
      checkActive();
      if (!scope.isOpen()) {
        throw new IllegalStateException("the nested transaction has ended");
      }
      scope.synchronizations.add(callback, isInterposed);
    }
  }

  /**
   * Takes what {@link CovenantResource#named} returns. Any other resource is refused and fails the
   * transaction, because nobody could recover it. A transaction that cannot commit any more throws
   * RollbackException.
   */
  @Override
  public boolean enlistResource(XAResource resource) throws SystemException {
    checkActive();
    core.resources.enlist(resource, getStatus() == STATUS_MARKED_ROLLBACK);
    return true;
  }

  /** Returns false if the resource is not enlisted, or if it fails, which fails the transaction. */
  @Override
  public boolean delistResource(XAResource resource, int flag) {
    checkActive();
    return core.resources.delist(resource, flag);
  }

  @Override
  public boolean equals(Object other) {
    return other instanceof CovenantTransaction ours && ours.root == root;
  }

  @Override
  public int hashCode() {
    return core.hashCode();
  }

  @Override
  public String toString() {
    return "the Covenant transaction " + id();
  }
}
