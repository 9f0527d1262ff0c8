package covenant.jta.internal.plain;

import covenant.jta.AbortedException;
import covenant.jta.TransactionAbortedException;
import covenant.jta.UnknownOutcomeException;
import covenant.jta.internal.support.Lease;
import covenant.jta.internal.text.CallKind;
import covenant.jta.internal.text.SqlText;
import covenant.jta.internal.transaction.Branch;
import covenant.jta.internal.transaction.Core;
import covenant.jta.internal.transaction.Database;
import java.sql.Connection;
import java.sql.SQLException;

/**
 * An ordinary JDBC transaction in a database that has no agent, such as H2. It can be alone in its
 * transaction, or in test mode.
 */
public sealed class PlainBranch extends Branch permits XaBranch {
  private final String product;
  private boolean wasWritable;

  public PlainBranch(Core core, Database source, Lease lease, String product) {
    super(core, source, lease);
    this.product = product;
  }

  @Override
  public void checkSupported() {
    throw unsupported();
  }

  private AbortedException unsupported() {
    String why =
        "%s is %s, so its transaction can have no second database, key, call or event; use"
            + " PostgreSQL, MySQL or MariaDB, this database's XADataSource, or in tests the test mode";
    return new TransactionAbortedException("UNSUPPORTED_DATABASE", why.formatted(name, product));
  }

  @Override
  public void open() throws SQLException {
    applySettings();
    turnAutoCommitOff();
    isOpen = true;
  }

  void applySettings() throws SQLException {
    applyIsolation();
    if (isReadOnly && !connection().isReadOnly()) {
      wasWritable = true;
      connection().setReadOnly(true);
    }
  }

  /** JDBC has no way to limit the wait for a lock. */
  @Override
  public boolean sendAnnouncement() {
    return true;
  }

  @Override
  public String claim(String key, String expected) {
    throw unsupported();
  }

  @Override
  public void prepare(boolean always) {
    throw unsupported();
  }

  @Override
  public void commitAlone() throws SQLException, UnknownOutcomeException {
    try {
      commitOpen();
    } catch (SQLException e) {
      // The class 23 is a deferred constraint.
      if (isConflict(e) || sqlState(e).startsWith("23")) {
        throw e;
      }
      throw errors.unconfirmed(e);
    } catch (RuntimeException e) {
      throw errors.unconfirmed(e);
    }
  }

  @Override
  public void rollBackPrepared(Connection connection) {
    throw unsupported();
  }

  @Override
  public void restore() throws SQLException {
    super.restore();
    if (wasWritable) {
      connection().setReadOnly(false);
    }
  }

  @Override
  public boolean hasAgent() {
    return false;
  }

  @Override
  public boolean isConflict(SQLException error) {
    return sqlState(error).startsWith("40");
  }

  @Override
  public boolean isCancelled(SQLException error) {
    return false;
  }

  @Override
  public AbortedException meaning(SQLException error) {
    return null;
  }

  @Override
  public void checkText(String sql) {
    refuseCommitOrRollback(new SqlText(sql, SqlText.Dialect.STANDARD));
  }

  @Override
  public void failed(Throwable error, CallKind call, String sql) {
    if (error instanceof SQLException cause && (isConflict(cause) || isBroken(cause))) {
      // The database has undone the whole transaction, and would begin a new one.
      errors.explain(cause);
    }
  }

  @Override
  public boolean allowsUnwrap() {
    return true;
  }
}
