package covenant.jta;

import java.sql.SQLException;

/** The error for a role that may not use the agent's tables. */
final class Grants {
  private static final String POSTGRES =
      "GRANT USAGE ON SCHEMA covenant_agent TO app; GRANT SELECT ON covenant_agent.identity TO app;"
          + " GRANT SELECT, INSERT ON covenant_agent.proof, covenant_agent.key TO app";
  private static final String MYSQL =
      "GRANT SELECT ON covenant_identity TO app; GRANT INSERT ON covenant_proof TO app;"
          + " GRANT SELECT, INSERT ON covenant_key TO app;"
          + " GRANT SELECT, INSERT, DELETE ON covenant_session TO app";

  private Grants() {}

  static AbortedException notAllowed(Branch branch, SQLException cause) {
    String why =
        "the application's current role lacks a right in %s (%s); with its name for app, run: %s";
    String grants = branch instanceof MysqlBranch ? MYSQL : POSTGRES;
    return new TransactionAbortedException(
        "NOT_ALLOWED", why.formatted(branch.name, cause.getMessage(), grants), cause);
  }
}
