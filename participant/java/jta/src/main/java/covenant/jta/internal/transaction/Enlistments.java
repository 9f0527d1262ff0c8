package covenant.jta.internal.transaction;

import covenant.jta.AbortedException;
import covenant.jta.TransactionAbortedException;
import covenant.jta.UnknownOutcomeException;
import covenant.jta.internal.protocol.Global;
import covenant.jta.internal.protocol.Work;
import covenant.jta.internal.protocol.XaId;
import covenant.jta.internal.xa.Named;
import covenant.jta.internal.xa.ResourceBranch.Phase;
import jakarta.transaction.HeuristicMixedException;
import jakarta.transaction.RollbackException;
import jakarta.transaction.SystemException;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import javax.transaction.xa.XAResource;

/**
 * The branches of one transaction in XA resources. Each XAResource gets a branch of its own,
 * because some resource managers cannot join a branch from a second connection, or block there.
 */
public final class Enlistments {
  private final Core core;
  private final State state;
  private final List<Enlisted> all = new ArrayList<>(0);

  Enlistments(Core core) {
    this.core = core;
    this.state = core.state;
  }

  /** As Jakarta Transactions prescribes for enlistResource. */
  public void enlist(XAResource given, boolean isMarked) throws SystemException {
    try {
      Named named = nameOf(Objects.requireNonNull(given, "resource"));
      Enlisted known = find(named.own());
      if (known != null) {
        known.usedIn = state.innermost;
      }
      if (isMarked) {
        var refusal = new RollbackException("the transaction " + state.id + " cannot commit");
        Enlistments.<RuntimeException>throwUndeclared(refusal.initCause(state.failure()));
      }
      if (known == null) {
        core.promotion.admit(named.resource().name());
      }
      start(named);
    } catch (AbortedException e) {
      SystemException refusal = new SystemException(e.getMessage());
      refusal.initCause(e);
      throw refusal;
    }
  }

  /**
   * The interface declares RollbackException. The released method of CovenantTransaction does not,
   * and adding it would stop its callers from compiling.
   */
  @SuppressWarnings("unchecked")
  private static <E extends Throwable> void throwUndeclared(Throwable error) throws E {
    throw (E) error;
  }

  private Named nameOf(XAResource given) {
    if (given instanceof Named named
        && core.setup.resources.get(named.resource().name()) == named.resource()) {
      return named;
    }
    String why =
        "the XAResource %s has no name here, so nobody could recover it after a crash; register its"
            + " resource manager with Covenant.resource, and enlist what its named() returns";
    throw state.fail("FOREIGN_RESOURCE", why.formatted(given.getClass().getName()));
  }

  private synchronized Enlisted find(XAResource own) {
    return all.stream().filter(one -> one.xa == own).findAny().orElse(null);
  }

  /** The promotion must have admitted the resource. */
  public synchronized Enlisted start(Named named) {
    state.check();
    Enlisted branch = find(named.own());
    if (branch == null) {
      String name = named.resource().name();
      if (all.stream().filter(one -> one.resource == named.resource()).count()
          >= Global.MAX_LISTED_BRANCHES) {
        String why = "the transaction has %d branches in %s; use one session for all its work";
        throw state.fail("TOO_LARGE", why.formatted(Global.MAX_LISTED_BRANCHES, name));
      }
      XaId id = core.promotion.wholeOrNone().xaId(named.resource().tag, core.newNumber());
      branch = new Enlisted(named, id, state);
      all.add(branch);
    }
    branch.usedIn = state.innermost;
    state.innermost.tree.used(named.resource().name());
    if (branch.phase != Phase.ACTIVE) {
      branch.start();
    }
    return branch;
  }

  /** Ends or suspends a resource's work. A failure fails the transaction, and returns false. */
  public synchronized boolean delist(XAResource given, int flag) {
    if (flag != XAResource.TMSUCCESS && flag != XAResource.TMSUSPEND && flag != XAResource.TMFAIL) {
      throw new IllegalArgumentException(
          "the flag is " + flag + "; give TMSUCCESS, TMSUSPEND or TMFAIL");
    }
    Enlisted branch = find(given instanceof Named named ? named.own() : given);
    boolean isAssociated =
        branch != null
            && (branch.phase == Phase.ACTIVE
                || (branch.phase == Phase.SUSPENDED && flag != XAResource.TMSUSPEND));
    if (!isAssociated) {
      return false;
    }
    if (!branch.isWatched && branch.phase == Phase.ACTIVE) {
      branch.usedIn = state.innermost;
    }
    if (flag == XAResource.TMFAIL) {
      state.fail("ROLLBACK_ONLY", branch.resource.name() + " was delisted with TMFAIL");
    }
    try {
      branch.end(flag);
      return true;
    } catch (AbortedException e) {
      return false;
    }
  }

  /** XA has no savepoints. If the child may have used a resource, this fails the transaction. */
  public synchronized boolean failIfUsedIn(Scope child) {
    for (Enlisted one : all) {
      if (one.usedIn.isWithin(child) || (!one.isWatched && one.phase == Phase.ACTIVE)) {
        String why =
            "a nested transaction was aborted, and its work in the XA resource %s cannot be undone"
                + " alone; use that resource before or after the child";
        state.fail("NESTED", why.formatted(one.resource.name()));
        return true;
      }
    }
    return false;
  }

  public synchronized int size() {
    return all.size();
  }

  public synchronized void commitAlone(int at)
      throws UnknownOutcomeException, HeuristicMixedException {
    all.get(at).commitAlone();
  }

  /** Prepares all branches. A failure is not thrown, but left in the state for the caller. */
  public synchronized void prepare() {
    try {
      all.forEach(Enlisted::endForCommit);
      for (Enlisted one : all) {
        state.checkUnfailed();
        one.prepare();
      }
      for (Enlisted one : prepared()) {
        one.resource.recovery.checkListed(one.id);
      }
    } catch (AbortedException e) {
      state.fail(e);
    }
  }

  /** Adds the lists of the prepared branches. */
  public synchronized void listIn(Work work) {
    try {
      for (Enlisted one : prepared()) {
        work.addOperation(one.resource.name(), core.whole().writeResourceList(one.id.number()));
      }
    } catch (IllegalArgumentException e) {
      throw state.fail(new TransactionAbortedException("TOO_LARGE", e.getMessage(), e));
    }
  }

  private List<Enlisted> prepared() {
    return all.stream().filter(one -> one.phase == Phase.PREPARED).toList();
  }

  /** Commits after the decision, and returns the resources whose branches are left to the scans. */
  public synchronized List<String> commit() {
    List<String> left = new ArrayList<>();
    for (Enlisted one : prepared()) {
      if (!one.finish(true)) {
        left.add(one.resource.name());
      }
    }
    return left;
  }

  public synchronized void hurryScans() {
    prepared().forEach(one -> one.resource.recovery.hurry());
  }

  public synchronized void rollBackUnlessPrepared(Enlisted branch) {
    if (branch.phase != Phase.PREPARED) {
      branch.rollBack();
    }
  }

  public synchronized void rollBack() {
    all.forEach(Enlisted::rollBack);
  }

  /** The name of a resource that has ended its branch against the decision, or null. */
  public synchronized String dissenter() {
    var against = all.stream().filter(one -> one.isAgainst);
    return against.map(one -> one.resource.name()).findFirst().orElse(null);
  }
}
