package covenant.jta.internal.jdbc;

import static java.lang.System.Logger.Level.DEBUG;

import covenant.jta.AbortedException;
import covenant.jta.TransactionAbortedException;
import covenant.jta.internal.settings.Change;
import covenant.jta.internal.settings.Seat;
import covenant.jta.internal.settings.Sent;
import covenant.jta.internal.settings.Settings;
import covenant.jta.internal.support.Background;
import covenant.jta.internal.text.SqlText;
import covenant.jta.internal.transaction.Branch;
import covenant.jta.internal.transaction.Level;
import covenant.jta.internal.transaction.Sharing;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.locks.ReentrantLock;

/**
 * What one call of getConnection returned, and which transaction it works for. A handle that was
 * taken outside a transaction has its own connection, which can become a transaction's branch.
 */
final class Handle implements Sharing.Sender {
  private static final Set<String> SETTERS =
      Set.of("setSchema", "setCatalog", "setTransactionIsolation");

  static final Set<String> WRITES = Set.of("INSERT", "UPDATE", "DELETE", "MERGE", "REPLACE");

  /** The branch, and the transaction or child in which the application got it. */
  record Tie(Branch branch, Level origin) {}

  /** What a connection without auto-commit has done since its last commit or rollback. */
  private enum Uncommitted {
    NOTHING,
    READS,
    /** A statement may have changed or locked something. */
    WORK,
    WRITES
  }

  final Source source;
  final Seat seat;

  /** The pool's connection. It is null if the handle was taken inside a transaction. */
  final Connection own;

  /** Held while {@link #own} sends, so that no transaction begins on it meanwhile. */
  final ReentrantLock sending = new ReentrantLock();

  /** The branch that gets the calls. It is null while {@link #own} is outside any transaction. */
  volatile Tie tie;

  volatile boolean isClosed;

  /** {@link #own} runs the application's own transactions, and joins no other. */
  volatile boolean isApart;

  /** A framework owns the handle, so it stays with its transaction even while that is suspended. */
  volatile boolean isFrameworks;

  /** The handle has written in a transaction. This is known only with a {@code ConnectionHook}. */
  volatile boolean hasWritten;

  /** The application's changes that {@link #own} has. */
  private volatile Map<String, Change> onOwn = new HashMap<>();

  private final boolean hasOtherLogin;
  private volatile Uncommitted uncommitted = Uncommitted.NOTHING;

  /** The application has changed the session's settings, so no other session can replace it. */
  private volatile boolean hasSettings;

  Handle(Source source, Branch branch, Level origin, Seat seat) {
    this(source, null, false, seat);
    tie = new Tie(branch, origin);
  }

  Handle(Source source, Connection own, boolean hasOtherLogin, Seat seat) {
    this.seat = seat;
    seat.hasWorked |= own != null;
    this.source = source;
    this.own = own;
    this.hasOtherLogin = hasOtherLogin;
  }

  @Override
  public Seat seat() {
    return seat;
  }

  @Override
  public boolean isFrameworks() {
    return isFrameworks;
  }

  @Override
  public boolean isBound() {
    return source.hooks.isBound(this);
  }

  /**
   * Makes the own connection the branch of a transaction. It returns false if the transaction's own
   * connection must be used instead, and throws if that would give another result.
   */
  boolean join(Level transaction) {
    if (hasOtherLogin) {
      throw refuse(transaction, "has another login than its pool");
    }
    if (uncommitted.compareTo(Uncommitted.WORK) >= 0) {
      throw refuse(transaction, "has uncommitted work from before the transaction");
    }
    if (own != null && tie == null && !isClosed && uncommitted == Uncommitted.NOTHING) {
      transaction.core.adopt(source, own, branch -> tieTo(branch, transaction), this::end);
      if (tie != null) {
        return true;
      }
    }
    if (hasSettings) {
      throw refuse(transaction, "has settings that the transaction's own connection lacks");
    }
    return false;
  }

  private void tieTo(Branch branch, Level transaction) {
    branch.sharing.first = seat;
    branch.sharing.lender = this;
    onOwn.values().removeIf(change -> change.seat != seat);
    branch.sharing.inForce.putAll(onOwn);
    seat.seatedIn = branch.sharing;
    seat.origin = null;
    onOwn = branch.sharing.inForce;
    tie = new Tie(branch, transaction);
  }

  /** Gives the own connection the lasting settings that the application has made in a branch. */
  void repeatLacking() throws SQLException {
    List<Change> lacking = seat.lacking(onOwn);
    for (Change change : lacking) {
      change.sent.sendOn(own);
      onOwn.put(change.name, change);
    }
    if (!lacking.isEmpty() && uncommitted == Uncommitted.NOTHING && !own.getAutoCommit()) {
      own.commit();
    }
  }

  /** Notes what a successful call outside any transaction has set. */
  void ran(List<Sent> statements) throws SQLException {
    for (Sent sent : statements) {
      source.learnProduct(own);
      Settings settings = source.settings;
      if (settings != null) {
        seat.record(settings.scan(sent), sent, settings).forEach(one -> onOwn.put(one.name, one));
        if (own.getAutoCommit() || settings.isMysql) {
          ended(true);
        }
      }
    }
  }

  private void ended(boolean keep) {
    if (!onOwn.isEmpty()) {
      boolean hasAll = seat.lacking(onOwn).isEmpty();
      seat.end(keep);
      onOwn = hasAll ? seat.wanted() : new HashMap<>();
    }
  }

  /** Makes the own connection the first branch, with the settings that its manager has given it. */
  void lead(Level transaction) throws SQLException {
    isApart = false;
    if (uncommitted == Uncommitted.READS) {
      own.commit();
      uncommitted = Uncommitted.NOTHING;
      // The application takes its transaction to go on, so the branch repeats the local settings.
      onOwn.values().removeIf(change -> !change.isLasting());
    }
    if (join(transaction)) {
      tie.branch.isolation = Branch.DEFAULT_ISOLATION;
    }
  }

  /** Whether calls keep their present destination, whichever transaction the thread has. */
  boolean ignoresThread() {
    Tie now = tie;
    return isApart || (isFrameworks && now != null && !now.branch.state.hasEnded);
  }

  /** Whether the handle has no connection of its own, and its transaction has ended. */
  boolean isLeftOver() {
    return own == null && tie.branch.state.hasEnded;
  }

  boolean isIdle() throws SQLException {
    return tie == null && own.getAutoCommit();
  }

  boolean hasUncommittedWrites() {
    return uncommitted == Uncommitted.WRITES;
  }

  AbortedException refuse(Level transaction, String problem) {
    String why =
        "a connection to %s was taken outside this transaction and %s, so it cannot join; take the"
            + " connection and make its statements inside the transaction";
    return transaction.core.state.fail("CANNOT_JOIN", why.formatted(source.name(), problem));
  }

  /**
   * Throws if a thread without a transaction would take its SQL for committed, although it runs in
   * an open branch: one on the own connection, or one whose transaction this thread has suspended.
   */
  void checkUseOutside() {
    Tie now = tie;
    if (now != null
        && (own != null || now.origin.core.suspendedBy == Thread.currentThread())
        && !now.branch.state.hasEnded) {
      String why =
          "the connection to %s works for %s, which is suspended or in another thread; take another"
              + " connection to work outside it";
      throw new TransactionAbortedException(
          "IN_TRANSACTION", why.formatted(source.name(), now.origin));
    }
  }

  /** Notes how a call outside any transaction changes the own connection's settings and work. */
  void called(String method, Object[] arguments) throws SQLException {
    hasSettings |= SETTERS.contains(method);
    if (method.equals("commit")
        || (method.equals("rollback") && arguments == null)
        || (method.equals("setAutoCommit") && (Boolean) arguments[0])) {
      uncommitted = Uncommitted.NOTHING;
      ended(!method.equals("rollback"));
    } else if (method.endsWith("Schema") || method.endsWith("Savepoint")) {
      willRun("SELECT");
    }
  }

  /** Notes a statement outside any transaction. Its text is null if it is not known. */
  void willRun(String sql) throws SQLException {
    String first = sql == null ? null : new SqlText(sql, SqlText.Dialect.STANDARD).token();
    hasSettings |= "SET".equals(first) || "USE".equals(first);
    if (uncommitted == Uncommitted.WRITES || own.getAutoCommit()) {
      return;
    }
    if (first == null || WRITES.contains(first)) {
      uncommitted = Uncommitted.WRITES;
    } else if (uncommitted != Uncommitted.WORK) {
      boolean onlyReads =
          "SELECT".equals(first)
              && new SqlText(sql, SqlText.Dialect.STANDARD)
                  .tokens().stream().noneMatch(Set.of("UPDATE", "SHARE", "INTO", ";")::contains);
      uncommitted = onlyReads ? Uncommitted.READS : Uncommitted.WORK;
    }
  }

  /** Closes the handle. A connection that is a branch returns to its pool at that branch's end. */
  synchronized void close() throws SQLException {
    isClosed = true;
    if (tie == null) {
      own.close();
    }
  }

  /** Takes the own connection back from its branch. */
  private synchronized void end() {
    tie = null;
    try {
      if (isClosed) {
        own.close();
      }
    } catch (SQLException | RuntimeException e) {
      Background.LOG.log(DEBUG, "a pool did not take a connection back", e);
    }
  }
}
