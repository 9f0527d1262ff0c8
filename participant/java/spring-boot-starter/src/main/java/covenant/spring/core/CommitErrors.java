package covenant.spring.core;

import covenant.jta.AbortedException;
import covenant.jta.Effect;
import covenant.jta.Errors;
import java.sql.SQLException;
import java.util.Objects;
import java.util.Set;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.dao.DataAccessException;
import org.springframework.dao.support.PersistenceExceptionTranslator;
import org.springframework.jdbc.support.SQLExceptionSubclassTranslator;
import org.springframework.transaction.UnexpectedRollbackException;

/** Says why a commit was refused, which Spring's JTA adapter only guesses. */
public final class CommitErrors {
  private static final Set<String> REFUSED_COMMIT =
      Set.of("CONFLICT", "DEADLOCK", "DATABASE_ERROR");

  private CommitErrors() {}

  /**
   * @param failedMethod the name of a method whose failure has marked the transaction, or null
   * @param translators where the translators to DataAccessException are, or null to use none
   */
  static RuntimeException explain(
      UnexpectedRollbackException error, String failedMethod, ListableBeanFactory translators) {
    DataAccessException translated = translate(error, translators);
    if (translated != null) {
      return translated;
    }
    if (error.getCause() == null) {
      return error;
    }
    // A listener's container logs only this message, and not the causes.
    if (failedMethod == null || Errors.reason(error).equals("DEADLINE_EXCEEDED")) {
      return new UnexpectedRollbackException(error.getCause().getMessage(), error.getCause());
    }
    String why =
        "%s has failed, and the databases commit together, so all were rolled back; to go on"
            + " after its failure, give that method the propagation REQUIRES_NEW";
    return new UnexpectedRollbackException(why.formatted(failedMethod), error.getCause());
  }

  private static DataAccessException translate(
      UnexpectedRollbackException error, ListableBeanFactory translators) {
    AbortedException aborted = abortIn(error);
    if (translators == null || aborted == null) {
      return null;
    }
    SQLException refusal = refusalIn(error);
    if (refusal != null) {
      return new SQLExceptionSubclassTranslator().translate("commit", null, refusal);
    }
    if (!(aborted.getCause() instanceof RuntimeException cause)) {
      return null;
    }
    return translators
        .getBeansOfType(PersistenceExceptionTranslator.class, false, false)
        .values()
        .stream()
        .map(translator -> translator.translateExceptionIfPossible(cause))
        .filter(Objects::nonNull)
        .findFirst()
        .orElse(null);
  }

  /** The database's own error with Covenant's reason, if it has refused the commit. Else null. */
  public static SQLException refusalIn(Throwable error) {
    AbortedException aborted = abortIn(error);
    return aborted != null
            && aborted.getCause() instanceof SQLException cause
            && REFUSED_COMMIT.contains(aborted.code())
        ? new SQLException(cause.getMessage(), cause.getSQLState(), cause.getErrorCode(), aborted)
        : null;
  }

  /** Null unless nothing took effect. */
  private static AbortedException abortIn(Throwable error) {
    for (Throwable cause = error; cause != null; cause = cause.getCause()) {
      if (cause instanceof AbortedException aborted) {
        return aborted.effect() == Effect.NOTHING ? aborted : null;
      }
    }
    return null;
  }
}
