package covenant.spring.core;

import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.spi.PersistenceUnitInfo;
import java.util.List;
import org.springframework.dao.support.DataAccessUtils;
import org.springframework.orm.jpa.EntityManagerFactoryInfo;
import org.springframework.orm.jpa.EntityManagerFactoryUtils;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.EntityManagerProxy;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** The EntityManager that Spring has bound to the thread for a factory. */
public final class BoundEntities {
  public static final boolean HAS_HIBERNATE = ClassUtils.isPresent("org.hibernate.Session", null);

  private BoundEntities() {}

  /** The provider's own object, or null if the thread has none. */
  public static EntityManager of(Object factory) {
    return TransactionSynchronizationManager.getResource(factory)
            instanceof EntityManagerHolder open
        ? withoutProxy(open.getEntityManager())
        : null;
  }

  public static EntityManager withoutProxy(EntityManager entities) {
    return entities instanceof EntityManagerProxy proxy ? proxy.getTargetEntityManager() : entities;
  }

  public static boolean isHibernates(EntityManager entities) {
    return HAS_HIBERNATE && HibernateSessions.has(entities);
  }

  public static boolean isBound(EntityManager entities) {
    return TransactionSynchronizationManager.getResourceMap().keySet().stream()
        .anyMatch(key -> of(key) == entities);
  }

  /**
   * Joins a factory's EntityManager, and makes it flush. The result undoes that.
   *
   * @param opens whether to open one if the thread has none
   */
  static Runnable allowWrites(Object factory, boolean opens) {
    if (!opens && !TransactionSynchronizationManager.hasResource(factory)) {
      return () -> {};
    }
    EntityManager entities =
        EntityManagerFactoryUtils.getTransactionalEntityManager((EntityManagerFactory) factory);
    if (entities != null
        && factory instanceof EntityManagerFactoryInfo info
        && info.getJpaDialect() != null) {
      Object before = info.getJpaDialect().prepareTransaction(withoutProxy(entities), false, null);
      return () -> info.getJpaDialect().cleanupTransaction(before);
    }
    return () -> {};
  }

  /** Whether the thread's EntityManager of a JPA factory is known to have no entity. */
  public static boolean isEmpty(Object factory) {
    EntityManager entities = of(factory);
    return factory instanceof EntityManagerFactoryInfo
        && isHibernates(entities)
        && HibernateSessions.size(entities) == 0;
  }

  /** Flushes the thread's EntityManager of a factory, if it has joined. */
  public static void flush(Object factory) {
    EntityManager entities = of(factory);
    try {
      if (entities != null && entities.isJoinedToTransaction()) {
        entities.flush();
      }
    } catch (RuntimeException e) {
      throw factory instanceof EntityManagerFactoryInfo info && info.getJpaDialect() != null
          ? DataAccessUtils.translateIfNecessary(e, info.getJpaDialect())
          : e;
    }
  }

  public static boolean mayBeDirty(Object factory) {
    EntityManager entities = of(factory);
    return entities != null && (!isHibernates(entities) || HibernateSessions.isDirty(entities));
  }

  public static boolean isJta(Object factory) {
    return factory instanceof EntityManagerFactoryInfo info
        && info.getPersistenceUnitInfo() != null
        && isJta(info.getPersistenceUnitInfo());
  }

  /** The method's return type differs between the versions of JPA. */
  private static boolean isJta(PersistenceUnitInfo unit) {
    var type = ClassUtils.getMethod(PersistenceUnitInfo.class, "getTransactionType");
    return String.valueOf(ReflectionUtils.invokeMethod(type, unit)).equals("JTA");
  }

  /**
   * Joins the entity managers that are older than the transaction, as with open-in-view. Spring
   * does that only at their next call, and a change to a loaded entity needs no call.
   *
   * @param withHibernates whether to include those of Hibernate's own kind of factory
   */
  static void joinOpen(boolean withHibernates) {
    for (Object key : List.copyOf(TransactionSynchronizationManager.getResourceMap().keySet())) {
      if (key instanceof EntityManagerFactory factory
          && (withHibernates || key instanceof EntityManagerFactoryInfo)) {
        EntityManagerFactoryUtils.getTransactionalEntityManager(factory);
      }
    }
  }
}
