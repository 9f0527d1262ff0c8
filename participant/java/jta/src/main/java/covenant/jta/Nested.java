package covenant.jta;

import static jakarta.transaction.Status.STATUS_ROLLEDBACK;

import covenant.jta.internal.hooks.NestingHook;
import covenant.jta.internal.transaction.Branch;
import covenant.jta.internal.transaction.Core;
import covenant.jta.internal.transaction.Scope;
import covenant.jta.internal.transaction.Setup;
import covenant.jta.internal.transaction.State;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;

/**
 * A nested transaction: a savepoint on every branch, and what was added since. It is the thread's
 * transaction until it ends, and closing aborts it unless it has committed. Only the thread that
 * began it may end it.
 */
public final class Nested implements AutoCloseable {
  static final int MAX_DEPTH = 16;

  private final Thread thread = Thread.currentThread();
  private final Core core;
  private final State state;
  private final Scope scope;
  private final CovenantTransaction transaction;
  private final NestingHook.Child framework;

  /** The thread's transaction before this child began, which the thread gets back at the end. */
  private final CovenantTransaction outer;

  private final List<CompletableFuture<Void>> releases = new ArrayList<>();
  private boolean hasEnded;

  Nested(CovenantTransaction parent, String name) {
    core = parent.core;
    state = core.state;
    scope = new Scope(parent.scope, name);
    state.check(parent.scope);
    try {
      framework = parent.transactions.beginInFramework(parent.scope);
    } catch (IllegalStateException e) {
      throw state.fail(new TransactionAbortedException("NESTED", e.getMessage(), e));
    }
    core.promotion.announcing.lock();
    try {
      open().forEach(this::setSavepoint);
    } finally {
      core.promotion.announcing.unlock();
    }
    transaction = new CovenantTransaction(parent, scope);
    outer = parent.transactions.bind(transaction);
  }

  private List<Branch> open() {
    synchronized (core) {
      state.check(scope.parent);
      if (state.innermost != scope.parent) {
        throw state.fail("NESTED", "another nested transaction is open; begin one after the other");
      }
      if (scope.depth > MAX_DEPTH) {
        String why = "a nested transaction would be %d deep; nest at most %d";
        throw state.fail(
            new TransactionAbortedException("NESTED", why.formatted(scope.depth, MAX_DEPTH))
                .withReason("TOO_DEEP"));
      }
      state.innermost = scope;
      return core.branches();
    }
  }

  private void setSavepoint(Branch branch) {
    if (!branch.use.tryLock()) {
      throw state.fail(
          "STILL_RUNNING",
          "a statement is still running in another thread; wait for it before a nested"
              + " transaction");
    }
    try {
      state.check();
      if (branch.savepoints.error() != null) {
        throw state.fail(branch.errors.swallowed(branch.savepoints.error()));
      }
      branch.enterChildren();
    } finally {
      branch.use.unlock();
    }
  }

  /** The child, for its events, operations, calls and children. */
  public CovenantTransaction transaction() {
    return transaction;
  }

  /**
   * Hands the child's work to its parent. Nobody else sees it before the root commits.
   *
   * @throws AbortedException if the child was aborted instead
   */
  public void commit() {
    checkThread();
    if (hasEnded) {
      throw new IllegalStateException("the nested transaction has ended");
    }
    try {
      if (!scope.isMarked() && !state.isDoomed()) {
        framework.flush();
      }
      AbortedException refusal = end(true);
      state.check(scope.parent);
      if (refusal != null) {
        throw refusal.of(state.id);
      }
      core.checkWidth();
    } finally {
      close();
    }
  }

  @Override
  public void close() {
    checkThread();
    if (!hasEnded) {
      end(false);
    }
  }

  private void checkThread() {
    if (Thread.currentThread() != thread) {
      throw state.fail("NESTED", "end a nested transaction in the thread that began it");
    }
  }

  /** Commits or aborts the child. Returns why a wanted commit was refused, or null. */
  private AbortedException end(boolean wantsCommit) {
    hasEnded = true;
    List<Scope> ending = new ArrayList<>();
    List<Branch> branches;
    AbortedException refusal;
    synchronized (core) {
      refusal = wantsCommit ? obstacle() : null;
      // A scope that is not open was ended together with an ancestor.
      for (Scope one = state.innermost; scope.isOpen(); one = one.parent) {
        one.phase = Scope.Phase.ENDING;
        ending.add(one);
      }
      branches = ending.isEmpty() ? List.of() : core.branches();
    }
    if (wantsCommit && refusal == null) {
      refusal = failedStatement(branches);
    }
    boolean keeps = wantsCommit && refusal == null;
    boolean hasUsedResource = !keeps && !ending.isEmpty() && core.resources.failIfUsedIn(scope);
    whenIdle(branches, branch -> branch.leaveChild(scope.depth, keeps));
    List<Scope> aborted = settle(ending, keeps);
    // Wait until the called services' branches are rolled back, or the parent could wait for them.
    Setup.await(releases);
    CovenantTransaction current = transaction.transactions.getTransaction();
    if (current == null || current.scope.isWithin(scope)) {
      transaction.transactions.bind(outer);
    }
    try {
      if (scope.phase == Scope.Phase.ABORTED) {
        framework.discard();
      }
    } finally {
      for (Scope one : aborted) {
        if (hasUsedResource) {
          // These callbacks wait for the root, or a pool would take back an open branch's session.
          state.root.synchronizations.addAll(one.synchronizations);
        } else {
          one.synchronizations.afterCompletion(STATUS_ROLLEDBACK);
        }
      }
    }
    return refusal;
  }

  private AbortedException obstacle() {
    if (!scope.isOpen()) {
      return new TransactionAbortedException(
          "ENDED", "the nested transaction was aborted with its parent");
    }
    if (scope.isRollbackOnly) {
      return new TransactionAbortedException(
          "ROLLBACK_ONLY", "the nested transaction was marked for rollback");
    }
    if (state.innermost != scope) {
      return new TransactionAbortedException(
          "NESTED", "a child of the nested transaction is still open; end that one first");
    }
    if (!scope.unfinished.isEmpty()) {
      return new TransactionAbortedException(
          "CALL_OPEN", "a call of the nested transaction is still open; wait for its response");
    }
    return null;
  }

  private static AbortedException failedStatement(List<Branch> branches) {
    List<AbortedException> failures = new ArrayList<>();
    whenIdle(
        branches,
        branch -> {
          if (branch.savepoints.error() != null) {
            failures.add(branch.errors.swallowed(branch.savepoints.error()));
          }
        });
    return failures.isEmpty() ? null : failures.get(0);
  }

  /** Runs a step on each branch after any running statement, which ends soon after the deadline. */
  private static void whenIdle(List<Branch> branches, Consumer<Branch> step) {
    for (Branch branch : branches) {
      branch.use.lock();
      try {
        step.accept(branch);
      } finally {
        branch.use.unlock();
      }
    }
  }

  /** Lets the parent go on, and returns the scopes that were aborted here. */
  private List<Scope> settle(List<Scope> ending, boolean keeps) {
    synchronized (core) {
      if (ending.isEmpty() || scope.phase != Scope.Phase.ENDING || !scope.parent.isOpen()) {
        // An ancestor has been aborted, and this scope with it.
        return List.of();
      }
      state.innermost = scope.parent;
      if (keeps) {
        // Another thread may have marked the child for rollback when it was too late to undo it.
        scope.parent.isRollbackOnly |= scope.isRollbackOnly;
        scope.handToParent();
        scope.phase = Scope.Phase.COMMITTED;
        return List.of();
      }
      ending.forEach(one -> releases.addAll(core.drop(one)));
      return ending;
    }
  }
}
