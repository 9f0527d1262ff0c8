package covenant.jta.internal.transaction;

import covenant.jta.AbortedException;
import covenant.jta.ConflictException;
import covenant.jta.TransactionAbortedException;
import covenant.jta.UnknownOutcomeException;
import java.sql.SQLException;

/** Turns the failures of one branch into the errors that the application gets. */
public final class BranchErrors {
  private final Branch branch;
  private final State state;
  private final String name;

  BranchErrors(Branch branch) {
    this.branch = branch;
    this.state = branch.state;
    this.name = branch.name;
  }

  /** The error for a statement that was, or may have been, cancelled for a deadlock. Else null. */
  public ConflictException deadlock(Throwable error) {
    boolean isSuspect =
        error instanceof SQLException sql && branch.isCancelled(sql) && !state.isLate();
    return isSuspect && state.isCoordinated() ? state.explainCancellation(error) : null;
  }

  /** Fails the transaction because a step of the library has failed. Returns the error to throw. */
  public AbortedException explain(Exception error) {
    AbortedException meaning = meaningOf(error);
    branch.core.setup.failures.saw(branch, meaning);
    AbortedException explained = state.fail(meaning);
    if (explained.code().equals("WRONG_DATABASE")) {
      branch.core.setup.directory.forget();
    }
    return explained;
  }

  private AbortedException meaningOf(Exception error) {
    if (error instanceof AbortedException ours) {
      return ours;
    }
    if (state.isLate()) {
      return state.tooLate(error);
    }
    AbortedException meaning = deadlock(error);
    if (meaning == null && error instanceof SQLException sql) {
      meaning = branch.meaning(sql);
    }
    if (meaning == null && error instanceof SQLException sql && branch.isConflict(sql)) {
      meaning = new ConflictException(name + ": " + error.getMessage(), error);
    }
    if (meaning != null) {
      return meaning;
    }
    meaning =
        new TransactionAbortedException("DATABASE_ERROR", name + ": " + error.getMessage(), error);
    return error instanceof SQLException sql && branch.isBroken(sql)
        ? meaning.withReason("DATABASE_UNREACHABLE")
        : meaning;
  }

  /** The error for a statement that failed, after which the application went on. */
  public AbortedException swallowed(Throwable cause) {
    if (cause instanceof SQLException sql && branch.isConflict(sql)) {
      return new ConflictException(name + ": " + cause.getMessage(), cause);
    }
    String why =
        "a statement in %s failed%s, and the application went on; let the error roll the"
            + " transaction back, or roll back to a savepoint";
    String said = cause == null ? "" : " (" + cause.getMessage() + ")";
    var error =
        new TransactionAbortedException("STATEMENT_FAILED", why.formatted(name, said), cause);
    return cause instanceof SQLException sql && branch.isBroken(sql)
        ? error.withReason("DATABASE_UNREACHABLE")
        : error;
  }

  public static AbortedException connectionLost(String why, Throwable cause) {
    return new TransactionAbortedException("CONNECTION_LOST", why, cause)
        .withReason("DATABASE_UNREACHABLE");
  }

  public AbortedException wrongDatabase(Throwable cause) {
    String why =
        "the connections for %s lead to another database than its agent's; give both the same"
            + " database";
    return new TransactionAbortedException("WRONG_DATABASE", why.formatted(name), cause);
  }

  public AbortedException inTransactionAlready(SQLException cause) {
    String why =
        "the connection to %s came with an open transaction; leave auto-commit on in the pool, or"
            + " commit after setting a connection up";
    return new TransactionAbortedException("IN_TRANSACTION", why.formatted(name), cause);
  }

  public UnknownOutcomeException unconfirmed(Exception cause) {
    branch.core.setup.failures.saw(branch, cause);
    return UnknownOutcomeException.unconfirmed(name, state.id, cause.getMessage(), cause);
  }

  public AbortedException refuseEnding(String keyword) {
    String why = "%s would end the transaction in %s alone, and was not sent; remove it";
    return state.fail("ENDED_BY_APPLICATION", why.formatted(keyword, name));
  }

  /** The error for a role that may not use the agent's tables, which {@code grants} would cure. */
  public AbortedException notAllowed(String grants, SQLException cause) {
    String why =
        "the application's current role lacks a right in %s (%s); with its name for app, run: %s";
    return new TransactionAbortedException(
        "NOT_ALLOWED", why.formatted(name, cause.getMessage(), grants), cause);
  }
}
