package covenant.jta.internal.commit;

import com.google.protobuf.Timestamp;
import covenant.client.Bounds;
import covenant.client.NotRunException;
import covenant.client.Outcome;
import covenant.jta.AbortedException;
import covenant.jta.DeadlockException;
import covenant.jta.KeyLostException;
import covenant.jta.TransactionAbortedException;
import covenant.jta.UnknownOutcomeException;
import covenant.jta.internal.protocol.Global;
import covenant.jta.internal.protocol.Work;
import covenant.jta.internal.transaction.Core;
import covenant.jta.internal.transaction.Setup;
import covenant.jta.internal.transaction.State;
import covenant.v1.DatabaseOuterClass.Tree;
import covenant.v1.Transaction;
import covenant.v1.Transaction.ExecuteRequest;
import covenant.v1.Types;
import jakarta.transaction.HeuristicMixedException;
import java.time.Duration;
import java.util.List;
import java.util.Map;

/** Asks the coordinator to commit a transaction's prepared branches, and reads its answer. */
public final class Decision {
  /** How long to wait for the coordinator when asking again about an unknown outcome. */
  private static final Duration CONFIRM_TIMEOUT = Duration.ofSeconds(1);

  private final Core core;
  private final Setup setup;
  private final State state;

  /**
   * The commit request may be out and is not known to be aborted, so no prepared branch may be
   * rolled back.
   */
  private boolean isHandedOver;

  /** The branches named in Execute, the commit request. Empty if no such request can have run. */
  private List<Transaction.Branch> sent = List.of();

  /** The coordinator's log that the branches name, or null. No other log can decide them. */
  private String namedLog;

  Decision(Core core) {
    this.core = core;
    this.setup = core.setup;
    this.state = core.state;
  }

  boolean isHandedOver() {
    return isHandedOver;
  }

  boolean mayHaveRun() {
    return !sent.isEmpty();
  }

  /**
   * Commits, and returns where the effects are not visible yet.
   *
   * @param own by database, the number of the branch that is prepared there
   */
  List<String> ask(Map<String, String> own, Map<String, String> attestations)
      throws UnknownOutcomeException, HeuristicMixedException {
    Tree tree = state.root.tree.hasChildren() ? state.root.tree.message() : null;
    return execute(request(own, attestations, tree));
  }

  private ExecuteRequest request(
      Map<String, String> own, Map<String, String> attestations, Tree tree) {
    Global whole = core.whole();
    namedLog =
        own.isEmpty() && !core.work.hasLists() && core.work.resources().isEmpty()
            ? null
            : whole.log();
    try {
      var branches = Work.forExecute(core.work.branches(whole, own, tree), setup.keysIn, core.key);
      ExecuteRequest request =
          ExecuteRequest.newBuilder()
              .setTransactionId(whole.id())
              .setCreated(
                  Timestamp.newBuilder()
                      .setSeconds(whole.created() / 1000)
                      .setNanos((int) (whole.created() % 1000) * 1_000_000))
              .addAllBranches(Work.attested(branches, attestations))
              .addAllEvents(core.work.events)
              .setWait(Transaction.Wait.WAIT_COMPLETED)
              .build();
      Bounds.check(request);
      return request;
    } catch (IllegalArgumentException e) {
      if (tree != null) {
        return request(own, attestations, null);
      }
      throw state.fail(new TransactionAbortedException("TOO_LARGE", e.getMessage(), e));
    }
  }

  private List<String> execute(ExecuteRequest request)
      throws UnknownOutcomeException, HeuristicMixedException {
    sent = request.getBranchesList();
    isHandedOver = true;
    Outcome outcome;
    try {
      outcome = setup.client.execute(request);
    } catch (NotRunException e) {
      isHandedOver = false;
      sent = List.of();
      if (e.reason().equals("OTHER_LOG") || e.reason().equals("NOT_RUN")) {
        setup.directory.forget();
      }
      throw failUnlessHalfDone(AbortedException.refused(e));
    } catch (RuntimeException e) {
      throw unknown(e.toString(), e);
    }
    try {
      return judge(outcome);
    } catch (AbortedException e) {
      isHandedOver = false;
      throw failUnlessHalfDone(e);
    }
  }

  /** Returns the abort's error, or throws if its code says that some work may have taken effect. */
  private AbortedException failUnlessHalfDone(AbortedException aborted)
      throws HeuristicMixedException, UnknownOutcomeException {
    if (aborted.code().equals("KEY_UNCONFIRMED")) {
      throw new UnknownOutcomeException("KEY_IN_USE", state.id, aborted.getMessage(), null);
    }
    if (aborted.code().equals("BRANCH_NOT_PREPARED")) {
      throw heuristic("a branch was finished manually before the vote, and may have committed");
    }
    if (aborted.code().equals(KeyLostException.REASON)) {
      throw new KeyLostException(aborted.getMessage());
    }
    return state.fail(aborted);
  }

  /** Returns what is pending after a commit, and throws for any other outcome. */
  private List<String> judge(Outcome outcome)
      throws UnknownOutcomeException, HeuristicMixedException {
    if (outcome.isHeuristic()) {
      throw heuristic(
          "a branch was decided manually or lost, so only a part may have taken effect");
    }
    if (!(outcome instanceof Outcome.Committed || outcome instanceof Outcome.Aborted)) {
      throw unknown(
          outcome instanceof Outcome.Unknown open
              ? open.why()
              : "the answer was " + outcome.view().getOutcome(),
          null);
    }
    Types.Xid xid = outcome.view().getXid();
    if (namedLog != null
        && !namedLog.equals(Global.hex(xid.getLineageHigh(), xid.getLineageLow()))) {
      throw unknown("the answer came from another log than the one that the branches name", null);
    }
    if (outcome instanceof Outcome.Committed committed) {
      return List.copyOf(committed.pending());
    }
    Types.AbortReason reason = outcome.view().getReason();
    if (reason.getCode().equals("DEADLOCK")) {
      DeadlockException known = state.findDeadlock(null);
      throw known != null ? known : state.victim(reason.getDetail(), false, null);
    }
    String by = reason.getParticipant().isEmpty() ? "" : " because of " + reason.getParticipant();
    String detail = reason.getDetail().isEmpty() ? "" : ": " + reason.getDetail();
    throw new TransactionAbortedException(
        reason.getCode(), "the transaction was aborted" + by + detail);
  }

  /**
   * Asks the coordinator again after an unknown outcome, once a later run has found that this
   * transaction stored its key. Returns where the effects may not be visible yet.
   */
  public List<String> confirm() throws HeuristicMixedException {
    List<String> names;
    try {
      names = sent.isEmpty() ? List.of() : judge(setup.client.get(state.id, null, CONFIRM_TIMEOUT));
    } catch (AbortedException e) {
      throw heuristic("the transaction was aborted, but the branch with its key has committed");
    } catch (NotRunException | UnknownOutcomeException e) {
      names = sent.stream().map(Transaction.Branch::getParticipant).toList();
    }
    // The commit is visible in the database of the keys, because the key was just read there.
    return names.stream().filter(name -> !name.equals(setup.keysIn)).toList();
  }

  /**
   * Asks the coordinator again after an unknown outcome, once a later run has claimed the key and
   * failed. Returns null if nothing was sent or this run was aborted, and else the error to report.
   */
  public UnknownOutcomeException remainingDoubt() {
    if (sent.isEmpty()) {
      return null;
    }
    String why =
        "a later run found the key free and failed, but its database may have lost this commit";
    try {
      judge(setup.client.get(state.id, null, CONFIRM_TIMEOUT));
      return unknown(why, null);
    } catch (AbortedException e) {
      return null;
    } catch (NotRunException | UnknownOutcomeException | HeuristicMixedException e) {
      return unknown(why, null);
    }
  }

  private UnknownOutcomeException unknown(String why, Throwable cause) {
    String advice = "; `covenant tx get " + state.id + "` tells the outcome, once it is decided";
    return new UnknownOutcomeException("UNKNOWN", state.id, why + advice, cause);
  }

  HeuristicMixedException heuristic(String why) {
    return new HeuristicMixedException(why + "; `covenant tx show " + state.id + "` shows it");
  }
}
