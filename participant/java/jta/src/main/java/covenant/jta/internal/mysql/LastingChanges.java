package covenant.jta.internal.mysql;

import covenant.jta.internal.text.SqlText;
import covenant.jta.internal.transaction.Branch;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.SQLWarning;
import java.sql.Statement;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.regex.MatchResult;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/**
 * Finds a branch's changes to tables without transactions. MariaDB gives the same warning for them
 * as for a temporary table, so the branch's statements must tell the two apart.
 */
final class LastingChanges {
  private static final int NOT_ROLLED_BACK = 1196;
  private static final int MAX_CHARACTERS = 256 * 1024;
  private static final Pattern WORD = Pattern.compile("[\\w$\\P{ASCII}]+");
  private static final String NAME = "(?:`[^`]+`|\"[^\"\\\\]+\"|[\\w$\\P{ASCII}]+)";
  private static final Pattern TEMPORARY =
      Pattern.compile(
          "(?i)\\bTEMPORARY[\\s*/]+TABLE\\b\\s*(?:IF\\s+(?:NOT\\s+)?EXISTS\\b\\s*)?"
              + ("(" + NAME + "(?:\\." + NAME + ")?)"));

  /** This rollback undoes nothing, but gives the warning. */
  static final List<String> CHECK = List.of("SAVEPOINT covenant", "ROLLBACK TO covenant");

  /** An empty name says that this is MySQL, or that the session has had no temporary table. */
  private static final String SUSPECTS =
      """
      SELECT '' /*M! FROM information_schema.session_status
      WHERE variable_name LIKE 'COM%TEMPORARY_TABLE' HAVING SUM(variable_value) = 0
      UNION ALL SELECT table_name
      FROM information_schema.tables JOIN information_schema.engines USING (engine)
      WHERE transactions <> 'YES' AND table_type <> 'TEMPORARY'
      AND table_schema NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys') */\
      """;

  private final Branch branch;

  /** The application's statements, apart from its queries. */
  private final Set<String> texts = new HashSet<>();

  private long characters;

  /** Temporary tables have explained a warning. */
  private boolean hasTemporary;

  /** The texts may not name all tables that the branch has used. */
  private boolean isHidden;

  LastingChanges(Branch branch) {
    this.branch = branch;
  }

  void keep(String sql) {
    SqlText text = new SqlText(sql, SqlText.Dialect.MYSQL);
    if ((text.hasSemicolon() || !text.firstWord().equals("SELECT")) && !texts.contains(sql)) {
      characters += sql.length();
      if (characters <= MAX_CHARACTERS) {
        texts.add(sql);
      }
    }
  }

  /** Fails the transaction with a partial effect, if a rollback could not undo everything. */
  void check() throws SQLException {
    runAndNote(CHECK);
  }

  /** As {@link #check}, for MariaDB, in one round trip with other statements. */
  void checkInBlockAfter(List<String> first) throws SQLException {
    runAndNote(List.of(MariadbBlocks.of(Stream.concat(first.stream(), CHECK.stream()).toList())));
  }

  private void runAndNote(List<String> statements) throws SQLException {
    try (Statement statement = branch.lease.direct().createStatement()) {
      statement.setEscapeProcessing(false);
      for (String sql : statements) {
        statement.execute(sql);
      }
      noteAfter(statement);
    }
  }

  /** Fails the transaction with a partial effect, if this rollback could not undo everything. */
  void noteAfter(Statement rollback) throws SQLException {
    SQLWarning warning = rollback.getWarnings();
    while (warning != null && warning.getErrorCode() != NOT_ROLLED_BACK) {
      warning = warning.getNextWarning();
    }
    String table = warning == null || branch.state.partialEffect != null ? null : suspect(rollback);
    if (table == null) {
      return;
    }
    String why =
        table.isEmpty()
            ? "the transaction changed a table in %s that has no transactions, such as one of"
                + " MyISAM. That change has taken effect, and nothing else has; use InnoDB"
            : "the table %2$s in %1$s has no transactions, and beside a temporary table MariaDB"
                + " does not tell whether it was changed. Nothing else has taken effect; use InnoDB";
    branch.state.failPartly("NOT_TRANSACTIONAL", why.formatted(branch.name, table), null);
  }

  /** Null if temporary tables explain the warning, and an empty name if they cannot. */
  private String suspect(Statement statement) {
    Set<String> used = new HashSet<>(words(String.join(" ", texts)));
    isHidden = characters > MAX_CHARACTERS || used.contains("call") || used.contains("execute");
    if (!isHidden && !used.contains("temporary")) {
      return "";
    }
    try (ResultSet tables = statement.executeQuery(SUSPECTS)) {
      while (tables.next()) {
        if (isHidden || used.containsAll(words(tables.getString(1)))) {
          return tables.getString(1);
        }
      }
      hasTemporary = true;
      return null;
    } catch (SQLException unanswered) {
      return "";
    }
  }

  /** MariaDB writes to freed memory if one is dropped while the branch is prepared. */
  void dropTemporaryTables() throws SQLException {
    if (!hasTemporary) {
      return;
    }
    if (isHidden) {
      String why =
          "MariaDB cannot safely prepare a transaction that keeps a temporary table, and one in %s"
              + " may be hidden in a procedure or among too many statements; create it with a"
              + " statement of its own, or outside a global transaction";
      throw branch.state.fail("TEMPORARY_TABLE", why.formatted(branch.name));
    }
    var found = TEMPORARY.matcher(String.join(";", texts)).results();
    for (String name : found.map(one -> one.group(1)).distinct().toList()) {
      branch.run("DROP TEMPORARY TABLE IF EXISTS " + name);
    }
  }

  private static List<String> words(String text) {
    return WORD.matcher(text.toLowerCase(Locale.ROOT)).results().map(MatchResult::group).toList();
  }
}
