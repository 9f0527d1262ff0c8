package covenant.spring.core;

import java.util.Collections;
import java.util.Set;
import java.util.WeakHashMap;
import javax.sql.DataSource;
import org.apache.commons.logging.LogFactory;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Warns once of each pool that does not take part in transactions and was used in one. Spring binds
 * such a pool's connection to the thread until the transaction ends, which makes the use visible.
 */
public enum RawPools implements TransactionSynchronization {
  WATCH;

  private static final Set<DataSource> KNOWN =
      Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));

  /** The application has allowed this pool, or has been warned of it. */
  public static void ignore(DataSource pool) {
    KNOWN.add(pool);
  }

  static void warnOfUsed() {
    for (Object key : TransactionSynchronizationManager.getResourceMap().keySet()) {
      if (key instanceof DataSource pool && KNOWN.add(pool) && !Routes.takesPart(pool)) {
        String problem =
            "a transaction has used a %s that is not Covenant's, so those statements took effect"
                + " outside it; use the data source that Covenant.dataSource returns, name the"
                + " pool's bean with covenant.beans.NAME, or allow that bean with covenant.outside";
        // The stack shows which transaction it was.
        LogFactory.getLog(RawPools.class)
            .warn(problem.formatted(pool.getClass().getName()), new Throwable("it ended here"));
      }
    }
  }

  /** It comes before the callbacks that take their connections off the thread. */
  @Override
  public int getOrder() {
    return HIGHEST_PRECEDENCE;
  }

  @Override
  public void beforeCompletion() {
    warnOfUsed();
  }
}
