package covenant.jta;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.SQLWarning;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.StringJoiner;

/**
 * A branch in PostgreSQL. Auto-commit is off, so the driver sends BEGIN with the first statement.
 */
final class PostgresBranch extends Branch {
  private static final Set<String> CONFLICTS = Set.of("40001", "40P01", "55P03");
  private static final String CANCELLED = "57014";
  private static final String IN_FAILED_TRANSACTION = "25P02";
  private static final String NO_SUCH_OBJECT = "42704";

  /** These take the snapshot, so that a SELECT of the library before them changes nothing. */
  private static final Set<String> QUERIES =
      Set.of("SELECT", "INSERT", "UPDATE", "DELETE", "MERGE", "WITH");

  private static final Set<String> AT_SAVEPOINTS = Set.of("SAVEPOINT", "RELEASE", "ROLLBACK");

  private static final Map<String, Long> UNITS_MS =
      Map.of("", 1L, "ms", 1L, "s", 1_000L, "min", 60_000L, "h", 3_600_000L, "d", 86_400_000L);

  /** No such setting exists, so reading it fails, and the server skips the rest of the text. */
  private static final String ENDED = "covenant.ended_by_application";

  private static final String CHECK =
      "SELECT current_setting(CASE WHEN current_setting('covenant.branch', true) = 'open'"
          + (" THEN 'covenant.branch' ELSE '" + ENDED + "' END)");
  private static final String NAME =
      "SELECT set_config('covenant.branch', %s, true)"
          + " WHERE current_setting('covenant.branch', true) = 'open'; ";
  private static final String LOWER =
      "CASE WHEN current_setting('%1$s')::interval NOT BETWEEN '1ms' AND '%2$sms'"
          + " THEN set_config('%1$s', '%2$s', true) END";

  /** The wait for a key has a lock timeout even if the rest of the transaction has none. */
  private static final String CLAIM =
      "SELECT set_config('covenant.lock_timeout', current_setting('lock_timeout'), true);"
          + " SELECT set_config('lock_timeout', ?, true)"
          + " WHERE current_setting('lock_timeout')::interval NOT BETWEEN '1ms' AND ?::interval;"
          + " SELECT covenant_agent.claim(?, ?, %s);"
          + " SELECT set_config('lock_timeout', current_setting('covenant.lock_timeout'), true)";

  private static final String HOLDINGS =
      "SELECT CASE WHEN bool_or(l.mode = 'RowExclusiveLock' AND f.ftrelid IS NOT NULL)"
          + " THEN 'wrote elsewhere' WHEN bool_or(l.locktype = 'advisory'"
          + " OR (l.locktype = 'relation' AND l.mode <> 'AccessShareLock')) THEN 'locks'"
          + " WHEN pg_is_in_recovery() THEN 'standby' ELSE 'nothing' END"
          + " FROM pg_locks l LEFT JOIN pg_foreign_table f ON f.ftrelid = l.relation"
          + " WHERE l.pid = pg_backend_pid()";

  /** The opening statements, until they are sent together with the announcement or alone. */
  private String unsent = "";

  /** More than savepoints has run, or is about to. Until then the branch holds no lock. */
  private boolean hasWork;

  /** Until the first query, the application may choose its isolation level, or lock a table. */
  private boolean hasQuery;

  private SQLException lastError;

  PostgresBranch(Core core, CovenantDataSource source, Lease lease) {
    super(core, source, lease);
  }

  @Override
  void open() throws SQLException {
    Connection connection = connection();
    try {
      // The driver refuses this inside a transaction, without asking the server.
      connection.setReadOnly(connection.isReadOnly());
    } catch (SQLException e) {
      if ("25001".equals(e.getSQLState())) {
        throw inTransactionAlready(e);
      }
      throw e;
    }
    turnAutoCommitOff();
    isOpen = true;
    if (source.dialect == null) {
      boolean hasEscapes = query("SHOW standard_conforming_strings").get(0).equals("off");
      source.dialect = hasEscapes ? SqlText.Dialect.ESCAPING : SqlText.Dialect.STANDARD;
    }
    String modes = isolationStatement() + (isReadOnly ? "SET TRANSACTION READ ONLY; " : "");
    unsent = modes + "SET LOCAL covenant.branch = 'open'; ";
    announce();
    if (!modes.isEmpty()) {
      // They must precede the queries that the driver sends by itself.
      finishOpening();
    }
  }

  private void finishOpening() {
    String sql = unsent;
    unsent = "";
    try {
      if (!sql.isEmpty()) {
        run(sql);
      }
    } catch (SQLException | RuntimeException e) {
      lease.cut();
      throw explain(e);
    }
  }

  @Override
  void startFor(String sql) {
    if (!hasQuery) {
      String word = sql == null ? "" : new SqlText(sql, SqlText.Dialect.STANDARD).firstWord();
      hasQuery = QUERIES.contains(word);
      hasWork |= !AT_SAVEPOINTS.contains(word) || sql.contains(";");
    }
    start();
    finishOpening();
  }

  @Override
  void beforeSavepoint() {
    super.beforeSavepoint();
    finishOpening();
  }

  @Override
  boolean sendAnnouncement() throws SQLException {
    if (!hasWork) {
      return false;
    }
    Map<String, Long> timeouts = new LinkedHashMap<>();
    if (state.hasLockTimeout()) {
      timeouts.put("lock_timeout", state.lockTimeoutMs());
    }
    if (state.hasDeadline()) {
      timeouts.put("statement_timeout", state.leftMs());
      timeouts.put("idle_in_transaction_session_timeout", state.leftMs());
    }
    String label = state.isCoordinated() ? core.whole().label() : null;
    String opening = unsent;
    unsent = "";
    try {
      if (hasQuery) {
        run(opening + selecting(label, timeouts));
      } else {
        setWithoutSnapshot(opening, label, timeouts);
      }
    } catch (SQLException e) {
      if (IN_FAILED_TRANSACTION.equals(e.getSQLState())) {
        return false;
      }
      throw e;
    }
    return true;
  }

  private static String selecting(String label, Map<String, Long> timeouts) {
    StringJoiner select = new StringJoiner(", ", "SELECT ", "");
    if (label != null) {
      select.add("set_config('application_name', '" + label + "', true)");
    }
    timeouts.forEach((key, ms) -> select.add(LOWER.formatted(key, ms.toString())));
    return select.toString();
  }

  /** Before PostgreSQL 16, pg_stat_statements keeps an entry for each of these texts. */
  private void setWithoutSnapshot(String opening, String label, Map<String, Long> timeouts)
      throws SQLException {
    StringBuilder sql = new StringBuilder(opening);
    if (label != null) {
      sql.append("SET LOCAL application_name = '" + label + "'; ");
    }
    // Few sessions have a stricter timeout, so it saves a round trip to set theirs back afterwards.
    timeouts.forEach((key, ms) -> sql.append("SHOW " + key + "; " + setLocal(key, ms)));
    Iterator<String> own = query(sql.toString()).iterator();
    StringBuilder stricter = new StringBuilder();
    timeouts.forEach(
        (key, ms) -> {
          long ownMs = millis(own.next());
          stricter.append(ownMs != 0 && ownMs < ms ? setLocal(key, ownMs) : "");
        });
    if (!stricter.isEmpty()) {
      run(stricter.toString());
    }
  }

  private static String setLocal(String setting, long ms) {
    return "SET LOCAL " + setting + " = " + ms + "; ";
  }

  /** Reads a time as SHOW spells it, such as 1500ms or 2min. */
  private static long millis(String shown) {
    int digits = (int) shown.chars().takeWhile(Character::isDigit).count();
    return Long.parseLong(shown.substring(0, digits)) * UNITS_MS.get(shown.substring(digits));
  }

  /** During a COPY on the driver's own connection, another statement would wait for its end. */
  @Override
  boolean isStreaming() {
    return lastUsed instanceof Connection;
  }

  private String isolationStatement() {
    return switch (isolation) {
      case DEFAULT_ISOLATION -> "";
      case Connection.TRANSACTION_SERIALIZABLE -> "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; ";
      case Connection.TRANSACTION_REPEATABLE_READ ->
          "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; ";
      default -> "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; ";
    };
  }

  /** Runs a text, and returns the first value of each statement that has columns, or null. */
  private List<String> query(String sql, String... values) throws SQLException {
    if (values.length == 0) {
      // A text with an id or a time in it would only fill the driver's cache.
      try (Statement statement = lease.direct().createStatement()) {
        return firstValues(statement, statement.execute(sql));
      }
    }
    try (PreparedStatement statement = lease.direct().prepareStatement(sql)) {
      for (int i = 0; i < values.length; i++) {
        statement.setString(i + 1, values[i]);
      }
      return firstValues(statement, statement.execute());
    }
  }

  private static List<String> firstValues(Statement statement, boolean beginsWithRows)
      throws SQLException {
    List<String> values = new ArrayList<>();
    for (boolean hasRows = beginsWithRows;
        hasRows || statement.getUpdateCount() >= 0;
        hasRows = statement.getMoreResults()) {
      if (hasRows) {
        ResultSet row = statement.getResultSet();
        values.add(row.next() ? row.getString(1) : null);
      }
    }
    return values;
  }

  @Override
  String claim(String key, String expected) throws SQLException {
    hasWritten = true;
    String wait = state.lockTimeoutMs() + "ms";
    String own = "(SELECT identity FROM covenant_agent.identity)";
    return (expected == null
            ? query(CLAIM.formatted(own), wait, wait, key, state.id)
            : query(CLAIM.formatted("?"), wait, wait, key, state.id, expected))
        .get(2);
  }

  @Override
  void prepare(boolean always) throws SQLException {
    checkStatements();
    finishOpening();
    String id = xaId().toString();
    String prepare = "PREPARE TRANSACTION '" + xaId().forPostgres() + "'";
    String prove = "SELECT covenant_agent.prove('" + id + "', '" + identity + "', 'always'); ";
    if (always || hasWritten) {
      prepareBy(NAME.formatted("'" + id + "'") + prove + prepare);
      return;
    }
    String ask = NAME.formatted("?") + "SELECT covenant_agent.prove(?, ?, 'if written')::text";
    if (query(ask, id, id, identity).get(1).equals("true")) {
      prepareBy(prepare);
      return;
    }
    String holdings = query(HOLDINGS).get(0);
    boolean isCalled = core.child != null;
    if (holdings.equals("wrote elsewhere") || (isCalled && holdings.equals("locks"))) {
      prepareBy(prove + prepare);
    } else if (isCalled && holdings.equals("nothing")) {
      // Only PREPARE shows a waiting notification, which the rollback would lose.
      prepareBy(prepare);
      undoPrepared(connection());
    }
  }

  private void prepareBy(String sql) throws SQLException {
    mayBePrepared = true;
    run(sql);
    isOpen = false;
  }

  @Override
  void commitAlone() throws SQLException, UnknownOutcomeException {
    checkStatements();
    finishOpening();
    boolean isReplicated = true;
    try (PreparedStatement statement = lease.direct().prepareStatement(CHECK + "; COMMIT")) {
      statement.execute();
      for (SQLWarning one = statement.getWarnings(); one != null; one = one.getNextWarning()) {
        isReplicated &= !String.valueOf(one.getMessage()).contains("synchronous replication");
      }
    } catch (SQLException e) {
      if (lease.isOver() || connection().isClosed() || !isRefusal(e)) {
        throw unconfirmed(e);
      }
      throw e;
    } catch (RuntimeException e) {
      throw unconfirmed(e);
    }
    isOpen = false;
    if (!isReplicated) {
      String why = name + " has committed, but its wait for a synchronous standby was cancelled";
      throw new UnknownOutcomeException("NOT_REPLICATED", state.id, why, null);
    }
  }

  /** A fatal error may come after a commit, and one of the class 08 may be a pooler's. */
  private static boolean isRefusal(SQLException error) {
    return sqlState(error).matches("(?!08|57P|58|XX|99).{5}");
  }

  @Override
  void rollBackOpen() throws SQLException {
    try {
      if (isUnwrapped && state.partialEffect == null && !mayBePrepared) {
        query(CHECK);
      }
    } catch (SQLException e) {
      // If the application has committed, this records the partial effect.
      meaning(e);
    }
    super.rollBackOpen();
  }

  @Override
  void rollBackPrepared(Connection connection) throws SQLException {
    try {
      run(connection, "ROLLBACK PREPARED '" + xaId().forPostgres() + "'");
    } catch (SQLException e) {
      if (!NO_SUCH_OBJECT.equals(e.getSQLState())) {
        throw e;
      }
    }
  }

  @Override
  boolean isConflict(SQLException error) {
    return CONFLICTS.contains(sqlState(error));
  }

  @Override
  boolean isCancelled(SQLException error) {
    return CANCELLED.equals(error.getSQLState());
  }

  @Override
  AbortedException meaning(SQLException error) {
    String said = " (" + error.getMessage() + "); ";
    return switch (sqlState(error)) {
      case IN_FAILED_TRANSACTION -> swallowed(lastError);
      case "CV001", "3F000" -> wrongDatabase(error);
      case "42P01" -> said.contains("covenant_agent") ? wrongDatabase(error) : null;
      case "42501" -> notAllowed(error);
      case NO_SUCH_OBJECT -> said.contains(ENDED) ? endedByApplication("", error) : null;
      case "CV002" -> endedByApplication("", error);
      // After a commit the driver begins a new transaction, which lacks the child's savepoint.
      case "25P01", "3B001" ->
          endedByApplication(", or ended an older savepoint inside a child", error);
      case "55000" ->
          new TransactionAbortedException(
              "PREPARE_DISABLED",
              name
                  + " cannot prepare"
                  + said
                  + "set max_prepared_transactions above 0, and restart it",
              error);
      case "53200" ->
          new TransactionAbortedException(
              "TOO_MANY_PREPARED",
              name
                  + " cannot prepare"
                  + said
                  + "raise max_prepared_transactions, or look for old ones with `covenant"
                  + " in-doubt`",
              error);
      default -> null;
    };
  }

  private AbortedException endedByApplication(String otherCause, SQLException error) {
    String why =
        "the application ran COMMIT or ROLLBACK in %s%s, so a part of its work may have taken"
            + " effect there; remove that statement";
    return state.failPartly("ENDED_BY_APPLICATION", why.formatted(name, otherCause), error);
  }

  @Override
  void checkText(String sql) {
    String keyword = Endings.in(new SqlText(sql, source.dialect));
    if (keyword != null) {
      throw refuseEnding(keyword);
    }
  }

  @Override
  void failed(Throwable error, Guard.Kind call, String text) {
    if (error instanceof SQLException sql && !IN_FAILED_TRANSACTION.equals(sql.getSQLState())) {
      lastError = sql;
    }
    // The server goes on after a failure in the driver, and with pgjdbc's autosave after any.
    if (call.isStatement()) {
      savepoints.failed(error);
    }
  }

  @Override
  boolean allowsUnwrap() {
    return true;
  }
}
