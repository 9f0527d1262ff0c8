package covenant.jta;

import static java.lang.System.Logger.Level.DEBUG;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Set;
import java.util.concurrent.locks.ReentrantLock;

/**
 * What one call of getConnection returned, and which transaction it works for. A handle that was
 * taken outside a transaction has its own connection, which can become a transaction's branch.
 */
final class Handle {
  private static final Set<String> SETTERS =
      Set.of("setSchema", "setCatalog", "setTransactionIsolation");

  static final Set<String> WRITES = Set.of("INSERT", "UPDATE", "DELETE", "MERGE", "REPLACE");

  /** The branch, and the transaction or child in which the application got it. */
  record Tie(Branch branch, CovenantTransaction origin) {}

  /** What a connection without auto-commit has done since its last commit or rollback. */
  private enum Uncommitted {
    NOTHING,
    READS,
    /** A statement may have changed or locked something. */
    WORK,
    WRITES
  }

  final CovenantDataSource source;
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

  /** The handle has written in a transaction. This is known only with a {@link ConnectionHook}. */
  volatile boolean hasWritten;

  private final boolean hasOtherLogin;
  private volatile Uncommitted uncommitted = Uncommitted.NOTHING;

  /** The application has changed the session's settings, so no other session can replace it. */
  private volatile boolean hasSettings;

  Handle(Branch branch, CovenantTransaction origin, Seat seat) {
    this(branch.source, null, false, seat);
    tie = new Tie(branch, origin);
  }

  Handle(CovenantDataSource source, Connection own, boolean hasOtherLogin, Seat seat) {
    this.seat = seat;
    seat.hasWorked |= own != null;
    this.source = source;
    this.own = own;
    this.hasOtherLogin = hasOtherLogin;
  }

  /**
   * Makes the own connection the branch of a transaction. It returns false if the transaction's own
   * connection must be used instead, and throws if that would give another result.
   */
  boolean join(CovenantTransaction transaction) {
    if (hasOtherLogin) {
      throw refuse(transaction, "has another login than its pool");
    }
    if (uncommitted.compareTo(Uncommitted.WORK) >= 0) {
      throw refuse(transaction, "has uncommitted work from before the transaction");
    }
    if (own != null && tie == null && !isClosed && uncommitted == Uncommitted.NOTHING) {
      if (!transaction.core.has(source)) {
        try {
          unpack();
        } catch (AbortedException e) {
          throw transaction.core.state.fail(e);
        }
      }
      transaction.core.adopt(source, own, branch -> tieTo(branch, transaction), this::end);
      if (tie != null) {
        return true;
      }
    }
    if (hasSettings) {
      throw refuse(transaction, "has settings that the transaction's own connection lacks");
    }
    try {
      if (own != null) {
        seat.pack(this, tie == null && uncommitted == Uncommitted.NOTHING);
      }
    } catch (SQLException e) {
      throw transaction.core.state.fail(Settings.refusal(source.name(), e));
    }
    return false;
  }

  private void tieTo(Branch branch, CovenantTransaction transaction) {
    branch.sharing.belongTo(seat);
    tie = new Tie(branch, transaction);
  }

  /** Gives the own connection the settings that were made on other sessions. */
  void unpack() {
    try {
      seat.unpack(this, uncommitted == Uncommitted.NOTHING);
    } catch (SQLException e) {
      throw Settings.refusal(source.name(), e);
    }
  }

  /** Null for a database whose settings are not followed. */
  Settings settings() throws SQLException {
    return source.settingsOf(own != null ? own : tie.branch.connection());
  }

  /** Makes the own connection the first branch, with the settings that its manager has given it. */
  void lead(CovenantTransaction transaction) throws SQLException {
    isApart = false;
    if (uncommitted == Uncommitted.READS) {
      own.commit();
      uncommitted = Uncommitted.NOTHING;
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

  AbortedException refuse(CovenantTransaction transaction, String problem) {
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
        && (own != null || now.origin.root.suspendedBy == Thread.currentThread())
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
      closeOwn();
    }
  }

  private void closeOwn() throws SQLException {
    try (own) {
      seat.leave(this);
    }
  }

  /** Takes the own connection back from its branch. */
  private synchronized void end() {
    tie = null;
    try {
      if (isClosed) {
        closeOwn();
      }
    } catch (SQLException | RuntimeException e) {
      Background.LOG.log(DEBUG, "a pool did not take a connection back", e);
    }
  }
}
