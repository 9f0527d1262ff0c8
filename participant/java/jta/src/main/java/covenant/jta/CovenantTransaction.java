package covenant.jta;

import static jakarta.transaction.Status.STATUS_ACTIVE;
import static jakarta.transaction.Status.STATUS_MARKED_ROLLBACK;
import static jakarta.transaction.Status.STATUS_ROLLEDBACK;
import static jakarta.transaction.Status.STATUS_ROLLING_BACK;

import com.google.protobuf.ByteString;
import covenant.jta.internal.commit.Completion;
import covenant.jta.internal.transaction.Core;
import covenant.jta.internal.transaction.Keys;
import covenant.jta.internal.transaction.Level;
import covenant.jta.internal.transaction.Scope;
import covenant.v1.Types.Event;
import jakarta.transaction.HeuristicMixedException;
import jakarta.transaction.RollbackException;
import jakarta.transaction.Synchronization;
import jakarta.transaction.SystemException;
import jakarta.transaction.Transaction;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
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

  final Level level;
  final Lifecycle lifecycle;

  /** The outermost transaction, or this one. Only the root can be ended. */
  final CovenantTransaction root;

  /** The library ends this transaction after a block or a request. The application may not. */
  private final boolean isManaged;

  /** Gives a framework its state back at the resume. It is set while this is suspended. */
  volatile Runnable resumeInFramework;

  CovenantTransaction(CovenantTransactionManager transactions, Core core, boolean isManaged) {
    this.transactions = transactions;
    this.core = core;
    this.completion = new Completion(core);
    this.isManaged = isManaged;
    this.scope = core.state.root;
    this.root = this;
    this.level = new Level(core, scope);
    this.lifecycle = new Lifecycle(this);
  }

  CovenantTransaction(CovenantTransaction parent, Scope scope) {
    this.transactions = parent.transactions;
    this.core = parent.core;
    this.completion = parent.completion;
    this.isManaged = true;
    this.scope = scope;
    this.root = parent.root;
    this.level = new Level(core, scope);
    this.lifecycle = parent.lifecycle;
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
    if (lifecycle.callbackFailure != null) {
      throw (E) lifecycle.callbackFailure;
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
    return new Call(core, core.openCall(own(), target));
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
      lifecycle.finish();
    } catch (AbortedException e) {
      RollbackException rolledBack = new RollbackException(e.getMessage());
      rolledBack.initCause(e);
      throw rolledBack;
    }
  }

  @Override
  public void rollback() {
    checkUnmanaged();
    lifecycle.abort();
  }

  private void checkUnmanaged() {
    if (root != this || (isManaged && isActive())) {
      String why =
          "this transaction ends with its block or its request; throw, or call setRollbackOnly()";
      throw new SecurityException(why, core.state.fail("ENDED_BY_APPLICATION", why));
    }
  }

  boolean isActive() {
    return lifecycle.status == STATUS_ACTIVE;
  }

  @Override
  public int getStatus() {
    int now = lifecycle.status;
    return now == STATUS_ACTIVE && (scope.isMarked() || core.state.isDoomed())
        ? STATUS_MARKED_ROLLBACK
        : now;
  }

  /** In a nested transaction, this marks only that child. */
  @Override
  public void setRollbackOnly() {
    synchronized (core) {
      int now = lifecycle.status;
      // Frameworks call this while they handle the failure of a transaction that has rolled back.
      if (now != STATUS_ACTIVE && now != STATUS_ROLLING_BACK && now != STATUS_ROLLEDBACK) {
        throw lifecycle.ending();
      }
      scope.heir().isRollbackOnly = true;
    }
  }

  @Override
  public void registerSynchronization(Synchronization callback) throws RollbackException {
    lifecycle.checkActive();
    if (getStatus() == STATUS_MARKED_ROLLBACK) {
      throw new RollbackException("the transaction " + id() + " is marked for rollback");
    }
    register(callback, false);
  }

  void register(Synchronization callback, boolean isInterposed) {
    synchronized (core) {
      lifecycle.checkActive();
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
    lifecycle.checkActive();
    core.resources.enlist(resource, getStatus() == STATUS_MARKED_ROLLBACK);
    return true;
  }

  /** Returns false if the resource is not enlisted, or if it fails, which fails the transaction. */
  @Override
  public boolean delistResource(XAResource resource, int flag) {
    lifecycle.checkActive();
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
    return level.toString();
  }
}
