package covenant.spring;

import covenant.jta.Nested;
import jakarta.transaction.UserTransaction;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.SavepointManager;
import org.springframework.transaction.jta.JtaTransactionObject;

/** What Spring keeps for one {@code @Transactional} method. */
class Method extends JtaTransactionObject {
  /** Null unless the method is a nested transaction. */
  Nested child;

  /** The part in which it works. It is null unless its manager is one of the application's. */
  Part part;

  /** Null unless that part is the method's own, in a transaction that it did not begin. */
  Guest guest;

  /** Null unless the method began the transaction. */
  Runnable resumeOuter;

  Method(UserTransaction transaction) {
    super(transaction);
  }

  @Override
  public boolean isRollbackOnly() {
    return super.isRollbackOnly() || (part != null && part.isRollbackOnly());
  }

  @Override
  public void flush() {
    if (part != null) {
      part.flush();
    }
    super.flush();
  }

  /** As without Covenant, a savepoint is one of the manager's own database. */
  static final class WithSavepoints extends Method implements SavepointManager {
    private final LocalManager manager;

    WithSavepoints(UserTransaction transaction, LocalManager manager) {
      super(transaction);
      this.manager = manager;
    }

    private SavepointManager savepoints() {
      // This binds a connection if the method only shares its caller's sessions.
      DataSourceUtils.releaseConnection(
          DataSourceUtils.getConnection(manager.source()), manager.source());
      return (SavepointManager) manager.transaction();
    }

    @Override
    public Object createSavepoint() {
      return savepoints().createSavepoint();
    }

    @Override
    public void rollbackToSavepoint(Object savepoint) {
      savepoints().rollbackToSavepoint(savepoint);
    }

    @Override
    public void releaseSavepoint(Object savepoint) {
      savepoints().releaseSavepoint(savepoint);
    }
  }
}
