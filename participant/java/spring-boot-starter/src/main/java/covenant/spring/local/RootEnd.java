package covenant.spring.local;

import covenant.spring.core.CommitErrors;
import jakarta.transaction.Status;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.function.Predicate;
import org.springframework.dao.DataAccessException;
import org.springframework.transaction.UnexpectedRollbackException;

/**
 * Ends a transaction that one of the application's managers began. All databases commit when that
 * manager commits its connection, which is after its flush and before it updates its caches.
 */
final class RootEnd implements LocalCalls.Ending {
  private final Part root;
  private final Runnable commitAll;
  private final Runnable rollBackAll;
  private boolean hasEnded;
  private boolean hasCommitted;

  /** Why the databases did not commit, or null. */
  private RuntimeException failure;

  RootEnd(Part root, Runnable commitAll, Runnable rollBackAll) {
    this.root = root;
    this.commitAll = commitAll;
    this.rollBackAll = rollBackAll;
  }

  void commit() {
    if (root.isRollbackOnly()) {
      // Spring has seen that the transaction is marked for rollback, and reports that.
      rollBack();
      return;
    }
    if (root.transaction.getStatus() != Status.STATUS_ACTIVE) {
      // This commit is refused, and says why.
      endAll(true);
      rollBack();
    } else {
      commitThroughManager();
    }
    if (failure != null) {
      throw failure;
    }
    if (!hasCommitted) {
      throw new UnexpectedRollbackException("the transaction was marked for rollback in its flush");
    }
  }

  private void commitThroughManager() {
    try {
      LocalCalls.end(this, () -> root.run(Step.COMMIT));
      // A lazy connection that nobody has used passes no commit on.
      endAll(true);
    } catch (RuntimeException e) {
      if (failure == null
          || (e instanceof DataAccessException && CommitErrors.refusalIn(failure) != null)) {
        throw e;
      }
    } finally {
      endAll(false);
    }
  }

  void rollBack() {
    try {
      LocalCalls.end(this, () -> root.run(Step.ROLLBACK));
    } finally {
      endAll(false);
    }
  }

  @Override
  public boolean end(Predicate<Connection> isIt, boolean commits) throws SQLException {
    if (hasCommitted || !LocalCalls.holds(root.holder, isIt)) {
      return false;
    }
    endAll(commits);
    if (commits && failure != null) {
      SQLException refusal = CommitErrors.refusalIn(failure);
      throw refusal != null ? refusal : new SQLException(failure.getMessage(), failure);
    }
    return true;
  }

  private void endAll(boolean commits) {
    if (hasEnded) {
      return;
    }
    hasEnded = true;
    try {
      (commits ? commitAll : rollBackAll).run();
      hasCommitted = commits;
    } catch (RuntimeException e) {
      failure = e;
    }
  }
}
