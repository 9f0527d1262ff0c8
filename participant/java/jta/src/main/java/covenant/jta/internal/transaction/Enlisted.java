package covenant.jta.internal.transaction;

import static java.lang.System.Logger.Level.DEBUG;
import static java.lang.System.Logger.Level.WARNING;

import covenant.jta.AbortedException;
import covenant.jta.ConflictException;
import covenant.jta.TransactionAbortedException;
import covenant.jta.UnknownOutcomeException;
import covenant.jta.internal.protocol.XaId;
import covenant.jta.internal.support.Background;
import covenant.jta.internal.xa.Named;
import covenant.jta.internal.xa.Recovery;
import covenant.jta.internal.xa.Resource;
import covenant.jta.internal.xa.ResourceBranch;
import covenant.jta.internal.xa.XaErrors;
import covenant.v1.Types.Heuristic;
import jakarta.transaction.HeuristicMixedException;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;

/** A branch in an XA resource, as its transaction drives it. */
public final class Enlisted extends ResourceBranch {
  /**
   * Without this flag, Oracle merges the branches of one transaction, and all but one vote
   * read-only. The work of a dropped call would then commit with its caller.
   */
  private static final int ORACLE_LOOSE = 0x10000;

  final Resource resource;

  /** The library sees every use, so {@link #usedIn} is the scope that used the branch last. */
  public volatile boolean isWatched;

  public volatile Scope usedIn;

  /** The resource has ended the branch against the decision by a heuristic, or may have. */
  volatile boolean isAgainst;

  private final State state;

  Enlisted(Named named, XaId id, State state) {
    super(named.own(), id);
    this.resource = named.resource();
    this.isWatched = named.isWatched();
    this.state = state;
  }

  void start() {
    int flags =
        switch (phase) {
          case SUSPENDED -> XAResource.TMRESUME;
          case IDLE -> XAResource.TMJOIN;
          default -> isOracles(xa.getClass()) ? ORACLE_LOOSE : XAResource.TMNOFLAGS;
        };
    // A call that fails may still have started the branch, which must then be rolled back.
    phase = Phase.ACTIVE;
    try {
      xa.start(id, flags);
    } catch (XAException | RuntimeException e) {
      throw fail("start", e);
    }
  }

  private static boolean isOracles(Class<?> type) {
    return type != null
        && (type.getName().equals("oracle.jdbc.xa.OracleXAResource")
            || isOracles(type.getSuperclass()));
  }

  /** Ends the work for a commit. Throws if aborting the connection has rolled the branch back. */
  void endForCommit() {
    if (phase == Phase.DONE) {
      String why = "the connection to " + resource.name() + " was closed";
      throw state.fail(BranchErrors.connectionLost(why, null));
    }
    end(XAResource.TMSUCCESS);
  }

  void end(int flags) {
    if (phase != Phase.ACTIVE && phase != Phase.SUSPENDED) {
      return;
    }
    phase = flags == XAResource.TMSUSPEND ? Phase.SUSPENDED : Phase.IDLE;
    try {
      xa.end(id, flags);
    } catch (XAException | RuntimeException e) {
      if (flags != XAResource.TMFAIL || !XaErrors.isRollback(e)) {
        throw fail("end", e);
      }
    }
  }

  void prepare() {
    try {
      int vote = xa.prepare(id);
      // Only a known vote leaves the branch out of the commit.
      phase = vote == XAResource.XA_RDONLY ? Phase.DONE : Phase.PREPARED;
    } catch (XAException | RuntimeException e) {
      phase = XaErrors.isRollback(e) ? Phase.DONE : phase;
      throw fail("prepare", e);
    }
  }

  void commitAlone() throws UnknownOutcomeException, HeuristicMixedException {
    endForCommit();
    try {
      xa.commit(id, true);
      phase = Phase.DONE;
    } catch (XAException | RuntimeException e) {
      hasXaFailure = true;
      Heuristic what = XaErrors.heuristic(e);
      String said = resource.name() + " did not confirm the commit (" + XaErrors.describe(e) + ")";
      if (what == null) {
        throw UnknownOutcomeException.unconfirmed(
            resource.name(), state.id, XaErrors.describe(e), e);
      }
      phase = Phase.DONE;
      if (what == Heuristic.HEURISTIC_MIXED || what == Heuristic.HEURISTIC_HAZARD) {
        resource.recovery.note(id, e, true);
        throw new HeuristicMixedException(said + ", and only a part may have taken effect");
      }
      if (!XaErrors.isRollback(e)) {
        Recovery.forget(xa, id);
      }
      if (what == Heuristic.HEURISTIC_ABORT) {
        throw fail("commit", e);
      }
    }
  }

  /** Commits or rolls back. Returns false if that is left to the scans of {@link Recovery}. */
  boolean finish(boolean commits) {
    Exception error = resource.recovery.finish(xa, id, commits);
    hasXaFailure |= error != null;
    isAgainst = XaErrors.heuristic(error) != null;
    if (error != null && phase == Phase.PREPARED && !isAgainst) {
      // XAER_NOTA is usual if another replica's scan was faster.
      Background.LOG.log(
          XaErrors.has(error, XAException.XAER_NOTA) ? DEBUG : WARNING,
          "the branch {0} in {1} is left to the scans: {2}",
          id,
          resource.name(),
          XaErrors.describe(error));
    }
    boolean isOver = error == null || isAgainst;
    phase = isOver || !commits ? Phase.DONE : phase;
    return isOver;
  }

  /** Rolls back and never throws, because the other branches must roll back too. */
  public void rollBack() {
    if (phase == Phase.DONE) {
      return;
    }
    if (phase == Phase.ACTIVE || phase == Phase.SUSPENDED) {
      try {
        xa.end(id, XAResource.TMFAIL);
      } catch (XAException | RuntimeException e) {
        Background.LOG.log(DEBUG, "ending a branch that is rolled back", e);
      }
    }
    finish(false);
    if (isAgainst) {
      String why = resource.name() + " has committed its branch by itself, or may have";
      state.failPartly("HEURISTIC", why, null);
    }
  }

  private AbortedException fail(String call, Exception error) {
    hasXaFailure = true;
    String why = "%s failed in %s: %s".formatted(call, resource.name(), XaErrors.describe(error));
    return state.fail(
        XaErrors.has(error, XAException.XA_RBDEADLOCK)
                || XaErrors.has(error, XAException.XA_RBTRANSIENT)
            ? new ConflictException(why, error)
            : new TransactionAbortedException("RESOURCE_ERROR", why, error));
  }
}
