package covenant.jta;

import java.sql.Connection;
import java.sql.SQLException;

/**
 * An ordinary JDBC transaction in a database that has no agent, such as H2. It can be alone in its
 * transaction, or in test mode.
 */
sealed class PlainBranch extends Branch permits XaBranch {
  private final String product;
  private boolean wasWritable;

  PlainBranch(Core core, CovenantDataSource source, Lease lease, String product) {
    super(core, source, lease);
    this.product = product;
  }

  @Override
  void checkSupported() {
    throw unsupported();
  }

  private AbortedException unsupported() {
    String why =
        "%s is %s, so its transaction can have no second database, key, call or event; use"
            + " PostgreSQL, MySQL or MariaDB, this database's XADataSource, or in tests the test mode";
    return new TransactionAbortedException("UNSUPPORTED_DATABASE", why.formatted(name, product));
  }

  @Override
  void open() throws SQLException {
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
  boolean sendAnnouncement() {
    return true;
  }

  @Override
  String claim(String key, String expected) {
    throw unsupported();
  }

  @Override
  void prepare(boolean always) {
    throw unsupported();
  }

  @Override
  void commitAlone() throws SQLException, UnknownOutcomeException {
    try {
      commitOpen();
    } catch (SQLException e) {
      // The class 23 is a deferred constraint.
      if (isConflict(e) || sqlState(e).startsWith("23")) {
        throw e;
      }
      throw unconfirmed(e);
    } catch (RuntimeException e) {
      throw unconfirmed(e);
    }
  }

  @Override
  void rollBackPrepared(Connection connection) {
    throw unsupported();
  }

  @Override
  void restore() throws SQLException {
    super.restore();
    if (wasWritable) {
      connection().setReadOnly(false);
    }
  }

  @Override
  boolean isConflict(SQLException error) {
    return sqlState(error).startsWith("40");
  }

  @Override
  boolean isCancelled(SQLException error) {
    return false;
  }

  @Override
  AbortedException meaning(SQLException error) {
    return null;
  }

  @Override
  void checkText(String sql) {
    refuseCommitOrRollback(new SqlText(sql, SqlText.Dialect.STANDARD));
  }

  @Override
  void failed(Throwable error, Guard.Kind call, String sql) {
    if (error instanceof SQLException cause && (isConflict(cause) || isBroken(cause))) {
      // The database has undone the whole transaction, and would begin a new one.
      explain(cause);
    }
  }

  @Override
  boolean allowsUnwrap() {
    return true;
  }
}
