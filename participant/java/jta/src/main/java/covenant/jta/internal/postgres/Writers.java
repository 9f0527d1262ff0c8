package covenant.jta.internal.postgres;

import covenant.jta.internal.transaction.Branch;
import java.sql.SQLException;
import java.util.List;

/** Finds the branch that can commit without the coordinator, because all others have only read. */
public final class Writers {
  private static final String HAS_WRITTEN = "SELECT pg_current_xact_id_if_assigned()";
  private static final String CHECK =
      "SELECT " + Inquiry.TICKET + ", covenant_agent.prove('open', ?, 'never')";

  private Writers() {}

  /** The only branch that has changed rows, or null. The others may still have to be prepared. */
  public static PostgresBranch only(List<Branch> branches) {
    if (!branches.stream().allMatch(PostgresBranch.class::isInstance)
        || branches.stream().filter(one -> one.hasWritten).count() > 1) {
      return null;
    }
    var writers =
        branches.stream().map(PostgresBranch.class::cast).filter(Writers::hasWritten).toList();
    return writers.size() == 1 ? writers.get(0) : null;
  }

  private static boolean hasWritten(PostgresBranch branch) {
    try {
      branch.checkStatements();
      branch.hasWritten = branch.hasWritten || branch.query(HAS_WRITTEN).get(0) != null;
      branch.core.checkWidth();
      return branch.hasWritten;
    } catch (SQLException | RuntimeException e) {
      throw branch.errors.explain(e);
    }
  }

  /**
   * Makes the checks of the proof, and makes its commit as durable as a prepared branch's. Returns
   * the ticket for an {@link Inquiry}.
   */
  public static String check(PostgresBranch writer) {
    try {
      writer.beforeProof();
      return writer.query(CHECK, writer.identity).get(0);
    } catch (SQLException | RuntimeException e) {
      throw writer.errors.explain(e);
    }
  }
}
