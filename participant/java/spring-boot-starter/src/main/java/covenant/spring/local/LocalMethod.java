package covenant.spring.local;

import covenant.spring.core.Method;
import covenant.spring.core.OwnManager;
import jakarta.transaction.UserTransaction;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.SavepointManager;
import org.springframework.transaction.support.SmartTransactionObject;

/** A method of a local manager. As without Covenant, its savepoints are those of one database. */
final class LocalMethod extends Method implements SavepointManager {
  private final OwnManager manager;

  /** The part in which it works. It is null until the method has begun. */
  Part part;

  /** The transaction of a manager that is no bean, if the method joins that instead. */
  Object other;

  /** Such a manager keeps the method from the thread's transaction, if there is one. */
  boolean isAside;

  /** Gives the thread that transaction back, after the method has had one of its own. */
  Runnable resumeAside = () -> {};

  LocalMethod(UserTransaction transaction, OwnManager manager) {
    super(transaction);
    this.manager = manager;
  }

  @Override
  public boolean isRollbackOnly() {
    if (other instanceof SmartTransactionObject joined) {
      return joined.isRollbackOnly();
    }
    return super.isRollbackOnly() || (part != null && part.isRollbackOnly());
  }

  @Override
  public void flush() {
    if (other instanceof SmartTransactionObject joined) {
      joined.flush();
    } else if (part != null) {
      part.flush();
    }
    super.flush();
  }

  private SavepointManager savepoints() {
    // This binds a connection if the method only shares its caller's sessions.
    DataSourceUtils.releaseConnection(
        DataSourceUtils.getConnection(manager.source()), manager.source());
    return (SavepointManager) Step.GET_TRANSACTION.run(manager);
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
