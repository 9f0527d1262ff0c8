package covenant.spring.local;

import covenant.spring.core.OwnManager;
import java.sql.Connection;
import java.util.function.Predicate;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Recognises the transactions of a manager that is no bean, such as ShedLock's. The starter has no
 * stand-in for it, so they are its own, as in plain Spring. They show in what it binds to the
 * thread.
 */
final class OtherManagers {
  private OtherManagers() {}

  /** The manager's own object for such a transaction, which its method would join, or null. */
  static Object transactionFor(OwnManager manager) {
    Object held = TransactionSynchronizationManager.getResource(manager.source());
    if (held == null) {
      return null;
    }
    for (Part part : Part.list()) {
      boolean bindsNoConnection =
          part.holder == null && part.isBound() && part.manager.resource() == manager.resource();
      if (part.holder == held || bindsNoConnection) {
        return null;
      }
    }
    Object transaction = Step.GET_TRANSACTION.run(manager);
    return (Boolean) Step.IS_EXISTING.run(manager, transaction) ? transaction : null;
  }

  /** Whether such a manager has suspended one of the chosen parts. */
  static boolean haveSuspended(Predicate<Part> isChosen) {
    for (Part part : Part.list()) {
      if (part.isOffThread() && isChosen.test(part)) {
        return true;
      }
    }
    return false;
  }

  /**
   * A JDBC manager does not see a JPA transaction, and begins its own on the connection that it
   * finds. It marks that connection first.
   */
  static boolean haveTaken(Predicate<Connection> isIt, boolean makesStatement) {
    for (Part part : Part.list()) {
      if (part.holder instanceof ConnectionHolder holder
          && holder.isSynchronizedWithTransaction()
          // The EntityManager does not ask the holder, and its statements stay in its transaction.
          && (holder.isOpen() || !makesStatement)
          && part.manager.hasEntities()
          && LocalCalls.holds(holder, isIt)) {
        return true;
      }
    }
    return false;
  }
}
