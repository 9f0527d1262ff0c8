package covenant.spring.local;

import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.BoundEntities;
import covenant.spring.core.HibernateSessions;
import jakarta.persistence.CacheRetrieveMode;
import jakarta.persistence.CacheStoreMode;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import org.springframework.transaction.support.TransactionSynchronization;

/** Keeps uncommitted rows out of a factory's second-level cache. */
final class SharedCaches {
  private record HasWritten(EntityManagerFactory factory) {}

  private SharedCaches() {}

  /** A provider knows only of a session's own changes, and not of those of an earlier one. */
  static void admit(
      CovenantTransactionManager transactions, EntityManager entities, boolean isReadOnly) {
    Object key = new HasWritten(entities.getEntityManagerFactory());
    if (transactions.getResource(key) != null) {
      entities.setProperty("jakarta.persistence.cache.storeMode", CacheStoreMode.BYPASS);
      entities.setProperty("jakarta.persistence.cache.retrieveMode", CacheRetrieveMode.BYPASS);
    } else if (!isReadOnly) {
      transactions.putResource(key, key);
    }
  }

  /** For a session that has updated the cache, or cleaned it up, before the outcome. */
  static TransactionSynchronization evictAtEnd(Object factory) {
    return new TransactionSynchronization() {
      @Override
      public void afterCompletion(int status) {
        EntityManagerFactory entities = (EntityManagerFactory) factory;
        if (entities.getCache() != null) {
          entities.getCache().evictAll();
          if (BoundEntities.HAS_HIBERNATE) {
            HibernateSessions.evictAll(entities);
          }
        }
      }
    };
  }
}
