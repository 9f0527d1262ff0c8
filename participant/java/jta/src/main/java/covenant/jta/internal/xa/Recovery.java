package covenant.jta.internal.xa;

import static java.lang.System.Logger.Level.DEBUG;
import static java.lang.System.Logger.Level.INFO;
import static java.lang.System.Logger.Level.WARNING;

import covenant.client.CovenantClient;
import covenant.client.CovenantException;
import covenant.jta.TransactionAbortedException;
import covenant.jta.internal.protocol.Directory;
import covenant.jta.internal.protocol.Global;
import covenant.jta.internal.protocol.XaId;
import covenant.jta.internal.support.Background;
import covenant.v1.ResourceOuterClass.ListedBranch;
import covenant.v1.ResourceOuterClass.ResourceScan;
import covenant.v1.ResourceOuterClass.ScanResourceRequest;
import covenant.v1.ResourceOuterClass.ScanResourceResponse;
import covenant.v1.Types.Heuristic;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;

/**
 * Scans one XA resource: it tells the coordinator what recover() lists, and carries out the answer.
 * It decides nothing itself (protocol.md, section 17).
 */
public final class Recovery {
  private static final Duration PERIOD = Duration.ofSeconds(2);

  /** The pause between two scans while a caller is about to decide a called service's branch. */
  private static final Duration SHORT_PERIOD = Duration.ofMillis(100);

  private static final Duration ANSWER_TIMEOUT = Duration.ofSeconds(5);
  private static final Duration STOP_TIMEOUT = Duration.ofSeconds(1);
  private static final int MAX_LISTED = 1_000;

  /**
   * The last failure to finish a branch. By X/Open, XAER_RMERR from a commit means a rollback, but
   * drivers also give it for passing failures. Such a note is doubtful until the next recover().
   */
  private record Note(Xid xid, Exception error, boolean isDoubtful) {
    /** The note that remains after a later recover() has or has not listed the branch, or null. */
    Note after(boolean isListed) {
      if (isListed || XaErrors.heuristic(error) != null) {
        return new Note(xid, error, false);
      }
      if (!isDoubtful) {
        return null;
      }
      var hazard = new XAException("it is gone after a commit failed: " + XaErrors.describe(error));
      hazard.errorCode = XAException.XA_HEURHAZ;
      return new Note(xid, hazard, false);
    }
  }

  /** A prepared branch that keeps its connection, and the step that frees that connection. */
  private record Held(ResourceBranch branch, Runnable release) {}

  private final String name;
  private final Supplier<String> url;
  private final Directory directory;
  private final CovenantClient client;
  private final Background background;
  private final BooleanSupplier isInTestMode;
  private final ScanConnection connection;
  private final Thread thread;
  private final Map<String, Note> notes = new ConcurrentHashMap<>();
  private final Map<String, Held> held = new ConcurrentHashMap<>();

  private final Callable<ScanConnection.Link> connector;

  /** Whether a connection like that of the scans has been seen to list a prepared branch. */
  private volatile boolean canList;

  /** Until this time, by System.nanoTime, the scans come at the short period. */
  private volatile long hurryUntil = System.nanoTime();

  /** Why the last scan failed. It is null while the scans work. */
  private String problem;

  /** The coordinator's clock in its last answer; 0 before the first. */
  private long answered;

  public Recovery(
      String name,
      Supplier<String> url,
      Callable<ScanConnection.Link> connector,
      Directory directory,
      CovenantClient client,
      Background background,
      BooleanSupplier isInTestMode) {
    this.name = name;
    this.url = url;
    this.directory = directory;
    this.client = client;
    this.background = background;
    this.isInTestMode = isInTestMode;
    this.connector = connector;
    this.connection = new ScanConnection(connector);
    this.thread = Background.daemons("covenant-scan-" + name).newThread(this::run);
  }

  public void start() {
    thread.start();
  }

  public void stop() {
    thread.interrupt();
    try {
      thread.join(STOP_TIMEOUT.toMillis());
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
  }

  public void hurry() {
    hurryUntil = System.nanoTime() + PERIOD.toNanos();
  }

  /**
   * Throws unless the scans could find a prepared branch. A login without the right may see an
   * empty list, and that must show before a decision depends on it.
   */
  public void checkListed(XaId id) {
    if (canList) {
      return;
    }
    ScanConnection own = new ScanConnection(connector);
    String cause = "recover() does not list a branch that is prepared";
    try {
      XAResource xa = own.resource();
      if (own.call("recover()", () -> list(xa)).containsKey(id.toString())) {
        canList = true;
        return;
      }
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      cause = "the thread was interrupted";
    } catch (Exception e) {
      cause = XaErrors.describe(e);
    } finally {
      own.drop();
    }
    String why =
        "a branch in %s could not be recovered after a crash (%s); let the scans connect to the same"
            + " server, with a login that may list and finish prepared transactions";
    throw new TransactionAbortedException("RESOURCE_ERROR", why.formatted(name, cause));
  }

  /**
   * Keeps a branch's connection until the branch has ended. H2 rolls a prepared branch back when
   * its connection is closed, and MariaDB lets no other connection finish it before that.
   */
  public void hold(ResourceBranch branch, Runnable release) {
    held.put(branch.id.toString(), new Held(branch, release));
  }

  public void note(Xid xid, Exception error, boolean commits) {
    boolean isDoubtful = commits && XaErrors.mayBeRollback(error);
    if (XaErrors.heuristic(error) != null) {
      String what = "{0} has ended the branch {1} by a heuristic decision: {2}";
      Background.LOG.log(WARNING, what, name, XaId.textOf(xid), XaErrors.describe(error));
    } else if (!isDoubtful && notes.size() >= MAX_LISTED) {
      return;
    }
    // A later error must not hide a heuristic decision, or a doubt.
    notes.merge(
        XaId.textOf(xid),
        new Note(xid, error, isDoubtful),
        (old, next) ->
            XaErrors.heuristic(old.error) == null
                ? new Note(xid, error, old.isDoubtful || isDoubtful)
                : old);
  }

  /** Commits or rolls back. Returns null if the branch has ended in that way, or else the error. */
  public Exception finish(XAResource xa, Xid xid, boolean commits) {
    try {
      if (commits) {
        xa.commit(xid, false);
      } else {
        xa.rollback(xid);
      }
      dropDoubt(xid);
      return null;
    } catch (XAException | RuntimeException e) {
      Heuristic due = commits ? Heuristic.HEURISTIC_COMMIT : Heuristic.HEURISTIC_ABORT;
      if (XaErrors.heuristic(e) != due) {
        note(xid, e, commits);
        return e;
      }
      dropDoubt(xid);
      if (!XaErrors.isRollback(e)) {
        forget(xa, xid);
      }
      return null;
    }
  }

  private void dropDoubt(Xid xid) {
    if (!notes.isEmpty()) {
      notes.computeIfPresent(XaId.textOf(xid), (id, old) -> old.after(true));
    }
  }

  /** If this fails, the resource goes on listing the branch, and a scan tries again. */
  public static void forget(XAResource xa, Xid xid) {
    try {
      xa.forget(xid);
    } catch (XAException | RuntimeException e) {
      Background.LOG.log(DEBUG, "a resource did not forget " + XaId.textOf(xid), e);
    }
  }

  private void run() {
    try {
      long due = System.nanoTime() + PERIOD.toNanos();
      while (true) {
        Thread.sleep(SHORT_PERIOD.toMillis());
        long now = System.nanoTime();
        if (!isInTestMode.getAsBoolean() && (now - due >= 0 || now - hurryUntil < 0)) {
          scanWhileItHelps();
          due = System.nanoTime() + PERIOD.toNanos();
        }
      }
    } catch (InterruptedException e) {
      reportLast();
      connection.drop();
    }
  }

  /** Tells the coordinator what this replica leaves behind, so that nobody waits for its scans. */
  private void reportLast() {
    if (answered == 0 || !connection.isOpen()) {
      return;
    }
    try {
      var request = ScanResourceRequest.newBuilder().setResource(name);
      answered = millis(client.scanResourceOnce(request.build(), STOP_TIMEOUT));
      Set<String> left = listWithNotes(connection.resource()).keySet();
      if (!left.isEmpty()) {
        // Other replicas' branches end within moments, and nobody may scan this address again.
        Thread.sleep(STOP_TIMEOUT.toMillis() / 2);
        left.retainAll(listWithNotes(connection.resource()).keySet());
      }
      request.setScan(report(left));
      client.scanResource(request.build(), description() + " last", STOP_TIMEOUT);
    } catch (Exception e) {
      Background.LOG.log(DEBUG, "the coordinator did not hear of the last scan", e);
    }
  }

  /** Repeats scans that had work: operators see the result at once, and H2 undoes one per scan. */
  private void scanWhileItHelps() throws InterruptedException {
    try {
      Set<String> before;
      Set<String> done = Set.of();
      do {
        before = done;
        done = scan();
      } while (!done.isEmpty() && (before.isEmpty() || !done.containsAll(before)));
      log(null);
    } catch (InterruptedException e) {
      throw e;
    } catch (CovenantException e) {
      log("the coordinator gave no answer: " + e.getMessage());
    } catch (Exception e) {
      connection.drop();
      log(XaErrors.describe(e));
      try {
        ask(ResourceScan.newBuilder().setProblem(problem));
      } catch (CovenantException unanswered) {
        Background.LOG.log(DEBUG, "the coordinator did not hear of a failed scan", unanswered);
      }
    }
  }

  private void log(String now) {
    if (now != null && problem == null && !thread.isInterrupted()) {
      String what = "the prepared branches of {0} cannot be recovered for now: {1}";
      Background.LOG.log(WARNING, what, name, now);
    } else if (now == null && problem != null) {
      Background.LOG.log(INFO, "the scans of {0} work again", name);
    }
    problem = now;
  }

  private Map<String, Xid> listWithNotes(XAResource xa) throws Exception {
    // A branch that is not listed has ended only if it was prepared before the listing began.
    List<String> waiting = new ArrayList<>(held.keySet());
    Map<String, Note> earlier = new HashMap<>(notes);
    Map<String, Xid> listed = connection.call("recover()", () -> list(xa));
    waiting.stream().filter(id -> !listed.containsKey(id)).forEach(this::release);
    earlier.forEach((id, note) ->
        notes.computeIfPresent(
            id, (key, now) -> now.equals(note) ? note.after(listed.containsKey(id)) : now));
    // Some resources do not list a branch that they have rolled back by themselves.
    notes.forEach((id, note) -> {
      if (XaErrors.heuristic(note.error) != null) {
        listed.putIfAbsent(id, note.xid);
      }
    });
    return listed;
  }

  /** Scans once, and returns the ids of the branches that the coordinator said to finish. */
  private Set<String> scan() throws Exception {
    XAResource xa = connection.resource();
    Map<String, Xid> listed = listWithNotes(xa);
    ScanResourceResponse answer = ask(report(listed.keySet()));
    Map<String, Boolean> commits = new HashMap<>();
    answer.getCommitList().forEach(id -> commits.put(id, true));
    answer.getRollBackList().forEach(id -> commits.put(id, false));
    commits.keySet().retainAll(listed.keySet());
    List<String> ids = new ArrayList<>(commits.keySet());
    // A call that always hangs must not always come first.
    Collections.shuffle(ids);
    for (String id : ids) {
      finishListed(xa, listed.get(id), commits.get(id));
    }
    for (String id : answer.getForgetList()) {
      Note note = notes.remove(id);
      if (note != null) {
        connection.run("forget()", () -> forget(xa, note.xid));
      }
    }
    return commits.keySet();
  }

  private static Map<String, Xid> list(XAResource xa) throws XAException {
    Map<String, Xid> listed = new HashMap<>();
    // A driver may return the branches in parts, or all of them at every call.
    int flags = XAResource.TMSTARTRSCAN;
    while (add(xa.recover(flags), listed)) {
      flags = XAResource.TMNOFLAGS;
    }
    add(xa.recover(XAResource.TMENDRSCAN), listed);
    return listed;
  }

  private static boolean add(Xid[] part, Map<String, Xid> listed) {
    int before = listed.size();
    for (Xid xid : part == null ? new Xid[0] : part) {
      listed.put(XaId.textOf(xid), xid);
    }
    return listed.size() > before;
  }

  private ResourceScan.Builder report(Set<String> listed) {
    List<String> ids = new ArrayList<>(listed);
    // Beyond the limit, branches that wait for an operator must not hide the others for ever.
    Collections.shuffle(ids);
    String tag = "." + Global.tag(name) + ".";
    ids.sort(Comparator.comparing(id -> !id.contains(tag)));
    ResourceScan.Builder scan = ResourceScan.newBuilder();
    for (String id : ids.subList(0, Math.min(ids.size(), MAX_LISTED))) {
      ListedBranch.Builder branch = scan.addBranchesBuilder().setXaId(id);
      Note note = notes.get(id);
      if (note != null) {
        branch.setError("%.400s".formatted(XaErrors.describe(note.error)));
      }
      if (note != null && XaErrors.heuristic(note.error) != null) {
        branch.setHeuristic(XaErrors.heuristic(note.error));
      }
    }
    return scan;
  }

  private ScanResourceResponse ask(ResourceScan.Builder scan) {
    var request = ScanResourceRequest.newBuilder().setResource(name).setScan(scan).build();
    ScanResourceResponse answer = client.scanResource(request, description(), ANSWER_TIMEOUT);
    answered = millis(answer);
    // An idle listener needs an XA id for every poll. This answer spares it a request for that.
    directory.keep(name, answer);
    return answer;
  }

  private String description() {
    return "at=" + Addresses.of(url.get()) + " after=" + answered;
  }

  private static long millis(ScanResourceResponse answer) {
    return answer.getNow().getSeconds() * 1_000 + answer.getNow().getNanos() / 1_000_000;
  }

  private void finishListed(XAResource xa, Xid xid, boolean commits) throws Exception {
    String id = XaId.textOf(xid);
    String what = commits ? "commit()" : "rollback()";
    Held own = held.get(id);
    // The branch's own connection may be dead, so after a failure it takes turns with the scans'.
    if (own != null && !own.branch.hasXaFailure) {
      own.branch.hasXaFailure = true;
      if (connection.call(what, () -> finish(own.branch.xa, own.branch.id, commits)) == null) {
        own.branch.hasXaFailure = false;
        own.branch.phase = ResourceBranch.Phase.DONE;
        release(id);
        return;
      }
    }
    if (connection.call(what, () -> finish(xa, xid, commits)) != null && own != null) {
      own.branch.hasXaFailure = false;
    }
  }

  private void release(String id) {
    Held own = held.remove(id);
    if (own != null && background.start(own.release) == null) {
      held.put(id, own);
    }
  }
}
