package covenant.spring.core;

import covenant.jta.CovenantDataSource;
import covenant.jta.CovenantTransaction;
import java.sql.SQLException;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.WeakHashMap;
import javax.sql.DataSource;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Fails a transaction that has used a pool which neither takes part nor is allowed outside. Spring
 * binds such a pool's connection to the thread until the transaction ends, which makes the use
 * visible, although only afterwards.
 *
 * @param transaction null in the transaction of a manager that is no bean
 */
public record RawPools(CovenantTransaction transaction) implements TransactionSynchronization {
  private static final Set<DataSource> ALLOWED =
      Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));

  /** Spring may bind the target of a wrapper in its place, so that is allowed too. */
  public static void allow(DataSource pool) {
    ALLOWED.add(pool);
    if (pool instanceof DelegatingDataSource wrapper && wrapper.getTargetDataSource() != null) {
      allow(wrapper.getTargetDataSource());
    }
  }

  /** Only a manager can read whether a connection is bound for a transaction. */
  private static final class Probe extends DataSourceTransactionManager {
    private static final long serialVersionUID = 1;

    Probe(DataSource source) {
      super(source);
    }

    boolean hasTransaction() {
      return isExistingTransaction(doGetTransaction());
    }
  }

  /** Whether a manager has begun a transaction on the connection that is bound under this key. */
  public static boolean hasBegun(Object key) {
    return key instanceof DataSource source && new Probe(source).hasTransaction();
  }

  private static boolean isAllowed(DataSource source) {
    if (ALLOWED.contains(source)) {
      return true;
    }
    List<DataSource> pools = Routes.poolsOf(source);
    if (pools.isEmpty()
        || !pools.stream().allMatch(one -> ALLOWED.contains(one) || Routes.isOurs(one))) {
      return false;
    }
    ALLOWED.add(source);
    return true;
  }

  /** Whether it only hands on a connection of Covenant's, or one that the application had. */
  private static boolean isView(DataSource source) {
    try {
      return (source instanceof SingleConnectionDataSource single && single.getUrl() == null)
          || (TransactionSynchronizationManager.getResource(source)
                  instanceof ConnectionHolder holder
              && holder.getConnectionHandle() != null
              && holder.getConnection().isWrapperFor(CovenantDataSource.class));
    } catch (SQLException e) {
      return false;
    }
  }

  /** It comes before the callbacks that take their connections off the thread. */
  @Override
  public int getOrder() {
    return HIGHEST_PRECEDENCE;
  }

  /** A pool in a transaction of its own manager is outside on purpose. */
  @Override
  public void beforeCompletion() {
    for (Object key : TransactionSynchronizationManager.getResourceMap().keySet()) {
      if (transaction != null
          && key instanceof DataSource pool
          && !isAllowed(pool)
          && !hasBegun(pool)
          && !isView(pool)) {
        String why =
            "the transaction has used a %s that is not Covenant's, so those statements took effect"
                + " by themselves; make that pool a bean, and name it with covenant.beans.NAME or"
                + " allow it with covenant.outside";
        transaction.refuseTooLate("NOT_JOINED", why.formatted(pool.getClass().getName()));
      }
    }
  }
}
