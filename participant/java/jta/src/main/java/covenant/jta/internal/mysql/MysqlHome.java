package covenant.jta.internal.mysql;

import static java.nio.charset.StandardCharsets.UTF_8;

import covenant.jta.AbortedException;
import covenant.jta.internal.protocol.XaId;
import covenant.jta.internal.transaction.Branch;
import java.net.URLDecoder;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.HexFormat;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * The database in which a branch looks for the agent's tables.
 *
 * @param name null for the one that the session has selected
 */
public record MysqlHome(String name) {
  public static final MysqlHome SELECTED = new MysqlHome(null);

  private static final Pattern IN_URL = Pattern.compile("//[^/?]*/([^?]+)");

  /** Statements on the agent's tables. */
  interface Step {
    void runIn(MysqlHome home) throws SQLException;
  }

  /** Runs a step. If a tenant's database lacks the tables, it tries that of the pool's URL. */
  static void run(MysqlBranch branch, Step step) throws SQLException {
    MysqlHome known = branch.home.get();
    try {
      step.runIn(known);
    } catch (SQLException | AbortedException e) {
      MysqlHome ofUrl = isElsewhere(e) ? of(branch.connection().getMetaData().getURL()) : known;
      if (ofUrl.equals(known)) {
        throw e;
      }
      step.runIn(ofUrl);
      branch.home.set(ofUrl);
    }
  }

  static boolean isElsewhere(Exception error) {
    return error instanceof SQLException sql
        ? MysqlErrors.NO_TABLE.contains(sql.getErrorCode())
            || MysqlErrors.DENIED.contains(sql.getErrorCode())
        : ((AbortedException) error).code().equals("WRONG_DATABASE");
  }

  private static MysqlHome of(String url) {
    Matcher found = IN_URL.matcher(String.valueOf(url));
    return found.find()
        ? new MysqlHome(URLDecoder.decode(found.group(1).replace("+", "%2B"), UTF_8))
        : SELECTED;
  }

  String table(String table) {
    return (name == null ? "" : "`" + name.replace("`", "``") + "`.") + "covenant_" + table;
  }

  /** The statement that inserts a branch's proof, which {@link #matching} completes. */
  String proof(XaId xaId) {
    return "INSERT INTO " + table("proof") + " SELECT " + xaId.deadline() + ", '" + xaId + "'";
  }

  /** Makes an INSERT or a SELECT find its row only with this identity. Null matches any. */
  String matching(String sql, String identity) {
    String database =
        name == null ? "DATABASE()" : "X'" + HexFormat.of().formatHex(name.getBytes(UTF_8)) + "'";
    String matches =
        " WHERE LEFT(SHA2(CONCAT(seed, %s), 256), 32) = '%s'".formatted(database, identity);
    return sql + " FROM " + table("identity") + (identity == null ? "" : matches);
  }

  /** Runs a statement that {@link #matching} completes, and throws if it finds no row. */
  void runMatching(Branch branch, String sql, String identity) throws SQLException {
    try (Statement statement = branch.lease.direct().createStatement()) {
      boolean hasRows = statement.execute(matching(sql, identity));
      if (hasRows ? !statement.getResultSet().next() : statement.getUpdateCount() != 1) {
        throw branch.errors.wrongDatabase(null);
      }
    }
  }
}
