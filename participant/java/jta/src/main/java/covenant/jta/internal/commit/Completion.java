package covenant.jta.internal.commit;

import static java.lang.System.Logger.Level.WARNING;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import covenant.jta.AbortedException;
import covenant.jta.TransactionAbortedException;
import covenant.jta.UnknownOutcomeException;
import covenant.jta.internal.plain.XaBranch;
import covenant.jta.internal.postgres.Inquiry;
import covenant.jta.internal.postgres.PostgresBranch;
import covenant.jta.internal.postgres.Writers;
import covenant.jta.internal.protocol.Receipts;
import covenant.jta.internal.protocol.Work;
import covenant.jta.internal.support.Background;
import covenant.jta.internal.transaction.Branch;
import covenant.jta.internal.transaction.Core;
import covenant.jta.internal.transaction.Setup;
import covenant.jta.internal.transaction.State;
import covenant.v1.DatabaseOuterClass.Receipt;
import covenant.v1.DatabaseOuterClass.Tree;
import jakarta.transaction.HeuristicMixedException;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;

/**
 * Ends a transaction: it commits, or rolls back. A called service prepares instead, and writes a
 * receipt, which lists its prepared branches for the caller.
 */
public final class Completion {
  private final Core core;
  private final Setup setup;
  private final State state;

  public final Decision decision;

  /** By database, the result of {@code Attestations.prepare}. A value may be null. */
  private final Map<String, String> attestations = new LinkedHashMap<>();

  public volatile List<String> pending = List.of();
  public String receipt;

  public Completion(Core core) {
    this.core = core;
    this.setup = core.setup;
    this.state = core.state;
    this.decision = new Decision(core);
  }

  /** Commits, or for a called service writes the receipt. {@link #cleanUp} must follow. */
  public void finish() throws UnknownOutcomeException, HeuristicMixedException {
    List<Branch> branches = new ArrayList<>(core.endForCommit());
    Work work = core.work;
    boolean isRoot = core.child == null;
    boolean needsBranch = !work.events.isEmpty() && !work.namesParticipants();
    // The resources prepare and commit the branches of databases that take part through XA.
    viaXa().forEach(XaBranch::checkStatements);
    branches.removeIf(branch -> !branch.isStarted || branch instanceof XaBranch);
    branches.forEach(branch -> branch.sharing.beforeCommit());
    int count = branches.size() + core.resources.size();
    if (needsBranch && isRoot && count == 0) {
      throw noBranch();
    }
    if (state.isTest) {
      commitInTurn(branches);
      return;
    }
    if (state.staysAlone) {
      // The others have only read. If one of them fails, the branch that wrote still rolls back.
      branches.sort(Comparator.comparing(branch -> !core.promotion.isBystander(branch)));
      for (Branch branch : branches) {
        commitAlone(branch);
      }
      return;
    }
    boolean isOnlySql =
        isRoot && !core.hasCalled && work.events.isEmpty() && !work.namesParticipants();
    if (count == 1 && isOnlySql) {
      commitAlone(branches, 0);
      return;
    }
    // Only a scan finishes the branch that a called service has in a resource.
    List<String> ofServices = work.resources();
    boolean inParallel = setup.isWorthAThread(branches);
    setup.committing.incrementAndGet();
    try {
      // Only the coordinator knows whether a database has lost an earlier run with the key.
      boolean mayCommitAlone = isOnlySql && core.key == null && core.resources.size() == 0;
      PostgresBranch writer = mayCommitAlone ? Writers.only(branches) : null;
      Map<String, String> own =
          writer != null
              ? commitOrPrepare(writer, branches, inParallel)
              : prepare(branches, needsBranch ? carrier(branches) : null, inParallel);
      core.resources.listIn(work);
      if (!isRoot) {
        writeReceipt(own);
        core.resources.hurryScans();
      } else if (!own.isEmpty() || work.namesParticipants()) {
        pending = decision.ask(own, attestations);
      } else if (needsBranch) {
        throw noBranch();
      }
    } finally {
      setup.committing.decrementAndGet();
    }
    if (isRoot) {
      pending =
          Stream.of(pending, ofServices, core.resources.commit())
              .flatMap(List::stream)
              .distinct()
              .toList();
      branches.stream().filter(branch -> branch.isOpen).forEach(Completion::commitReader);
      checkNoDissent();
    }
  }

  /** Commits the only writer, unless another branch must be prepared. Returns the prepared ones. */
  private Map<String, String> commitOrPrepare(
      PostgresBranch writer, List<Branch> branches, boolean inParallel)
      throws UnknownOutcomeException {
    List<Branch> others = branches.stream().filter(one -> one != writer).toList();
    Map<String, String> own = prepare(others, null, inParallel);
    if (own.isEmpty()) {
      String ticket = Writers.check(writer);
      try {
        commitAlone(writer);
      } catch (UnknownOutcomeException e) {
        if (!e.reason().equals("CONNECTION_LOST")) {
          throw e;
        }
        Inquiry.settle(writer, ticket, e);
      }
    } else {
      own.putAll(prepare(List.of(writer), writer, false));
    }
    return own;
  }

  private Stream<XaBranch> viaXa() {
    return core.branches().stream()
        .filter(one -> one.isStarted && one instanceof XaBranch)
        .map(XaBranch.class::cast);
  }

  private AbortedException noBranch() {
    return state.fail(
        "NO_BRANCH",
        "the transaction has events and nothing else; use a database or a participant in it");
  }

  public void checkNoDissent() throws HeuristicMixedException {
    String resource = core.resources.dissenter();
    if (resource != null) {
      throw decision.heuristic(
          resource + " has ended its branch against the decision, or may have");
    }
  }

  /** Ends a branch that only read and kept its locks until now. A failure is only logged. */
  private static void commitReader(Branch branch) {
    try {
      branch.lease.cutAfter(Branch.CLEAN_UP_MS);
      branch.commitOpen();
    } catch (SQLException | RuntimeException e) {
      Background.LOG.log(
          WARNING, "a branch that only read {0} did not commit: {1}", branch.name, e);
    }
  }

  /** The commit of test mode. A called service commits too, because nobody else could. */
  private void commitInTurn(List<Branch> branches)
      throws UnknownOutcomeException, HeuristicMixedException {
    setup.testMode.checkRoom();
    branches.forEach(Branch::checkStatements);
    for (int at = 0; at < branches.size() + core.resources.size(); at++) {
      try {
        commitAlone(branches, at);
      } catch (AbortedException e) {
        if (at == 0) {
          throw e;
        }
        String why = "test mode has committed in %s, and then failed with %s";
        String first = branches.isEmpty() ? "an XA resource" : branches.get(0).name;
        throw new HeuristicMixedException(why.formatted(first, e.getMessage()));
      }
    }
    setup.testMode.committed(state.id, core.key, core.work);
    if (core.child != null) {
      receipt = Receipts.write(Receipt.newBuilder().setChild(core.child).build());
    }
  }

  /** Commits one branch in one phase. The index runs over the list, then over the XA resources. */
  private void commitAlone(List<Branch> branches, int at)
      throws UnknownOutcomeException, HeuristicMixedException {
    if (at < branches.size()) {
      commitAlone(branches.get(at));
    } else {
      core.resources.commitAlone(at - branches.size());
    }
  }

  private void commitAlone(Branch branch) throws UnknownOutcomeException {
    try {
      branch.commitAlone();
    } catch (SQLException | RuntimeException e) {
      throw branch.errors.explain(e);
    }
  }

  /** Chooses the branch to prepare even if it only read, because Execute needs one for events. */
  private static Branch carrier(List<Branch> branches) {
    Branch chosen = null;
    for (Branch branch : branches) {
      if (chosen == null || branch.hasWritten || (chosen.isReadOnly && !branch.isReadOnly)) {
        chosen = branch;
      }
    }
    return chosen;
  }

  /** Prepares these branches and the XA resources. Returns the branches' numbers by database. */
  private Map<String, String> prepare(List<Branch> branches, Branch carrier, boolean inParallel) {
    List<CompletableFuture<Void>> others = new ArrayList<>();
    List<Branch> here = new ArrayList<>();
    // The limit on the number of databases must count these before any branch is prepared.
    branches.forEach(branch -> branch.mustBeListed |= branch.isWritable);
    for (Branch branch : branches) {
      boolean isForWorker = inParallel && (!here.isEmpty() || core.resources.size() > 0);
      var job =
          isForWorker ? setup.background.start(() -> prepare(branch, branch == carrier)) : null;
      if (job == null) {
        here.add(branch);
      } else {
        others.add(job);
      }
    }
    try {
      here.forEach(branch -> prepare(branch, branch == carrier));
      core.resources.prepare();
    } finally {
      // The wait ends at the latest when the connections are cut, soon after the deadline.
      CompletableFuture.allOf(others.toArray(CompletableFuture<?>[]::new)).join();
    }
    viaXa().forEach(XaBranch::protect);
    state.checkUnfailed();
    Map<String, String> own = new LinkedHashMap<>();
    for (Branch branch : branches) {
      if (!branch.isOpen) {
        branch.giveBack(false);
      }
      if (branch.mayBePrepared) {
        own.put(branch.name, branch.number());
      }
      if (branch instanceof PostgresBranch postgres) {
        attestations.put(branch.name, postgres.attestation);
      }
    }
    return own;
  }

  /** Prepares one branch. A failure is not thrown, but left in the state for the caller. */
  private static void prepare(Branch branch, boolean always) {
    try {
      branch.announce();
      branch.mustBeListed |= always || branch.isWritable;
      branch.core.checkWidth();
      branch.prepare(always);
    } catch (SQLException | RuntimeException e) {
      branch.errors.explain(e);
    }
  }

  private void writeReceipt(Map<String, String> own) {
    try {
      var branches = core.work.branches(core.whole(), own, null);
      var content = Receipt.newBuilder().setChild(core.child).addAllBranches(branches);
      Tree tree = state.root.tree.message();
      if (tree != null) {
        content.setTree(tree);
      }
      receipt = Receipts.write(content.addAllEvents(core.work.events).build());
    } catch (IllegalArgumentException e) {
      throw state.fail(new TransactionAbortedException("TOO_LARGE", e.getMessage(), e));
    }
  }

  /** Returns the connections, and rolls back unless the coordinator or the caller must decide. */
  public void cleanUp() {
    List<Branch> branches = core.end();
    // After a commit request or a receipt may have left, no prepared branch may be rolled back.
    boolean undo = !decision.isHandedOver() && (receipt == null || state.isTest);
    List<CompletableFuture<Void>> releases = new ArrayList<>();
    if (undo && core.work.hasLists()) {
      releases.addAll(setup.release(core.whole(), core.work));
    }
    boolean isAbandoned =
        core.hasCalled && core.child == null && !state.isTest && !decision.mayHaveRun();
    if (isAbandoned) {
      // Only the coordinator can find the branches of a receipt that was lost.
      releases.add(setup.abandon(state.id));
    }
    List<CompletableFuture<Void>> rollbacks = new ArrayList<>();
    for (Branch branch : branches) {
      branch.giveBack(undo);
      // The pool may take long to give a connection, so a worker waits for it.
      var job =
          undo && branch.mayBePrepared ? setup.background.start(branch::undoOnNewConnection) : null;
      if (job != null) {
        rollbacks.add(job);
      }
    }
    if (undo) {
      core.resources.rollBack();
    }
    if (state.isTest) {
      setup.testMode.release(state.id);
    }
    if (!rollbacks.isEmpty()) {
      CompletableFuture.allOf(rollbacks.toArray(CompletableFuture<?>[]::new))
          .completeOnTimeout(null, Branch.CLEAN_UP_MS, MILLISECONDS)
          .join();
    }
    if (isAbandoned || state.deadlock != null) {
      // Other transactions should get their locks before this one runs again.
      Setup.await(releases);
    }
  }
}
