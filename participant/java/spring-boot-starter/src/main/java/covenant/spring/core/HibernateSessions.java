package covenant.spring.core;

import covenant.jta.internal.hooks.ConnectionHook;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import org.hibernate.FlushMode;
import org.hibernate.Session;
import org.hibernate.engine.spi.SharedSessionContractImplementor;
import org.hibernate.resource.jdbc.spi.JdbcSessionOwner;

/** The steps that JPA does not have. Only an application with Hibernate loads this class. */
public final class HibernateSessions {
  private HibernateSessions() {}

  static boolean has(EntityManager entities) {
    return entities instanceof JdbcSessionOwner;
  }

  public static boolean followsJpa(EntityManager entities) {
    return ((SharedSessionContractImplementor) entities)
        .getFactory()
        .getSessionFactoryOptions()
        .isJpaBootstrap();
  }

  /** Makes a call that reaches the connection, also through a lazy proxy. */
  public static void touch(EntityManager entities) {
    ((Session) entities).doWork(connection -> connection.isWrapperFor(ConnectionHook.class));
  }

  public static int size(EntityManager entities) {
    return ((Session) entities).getStatistics().getEntityCount();
  }

  public static boolean isIdle(EntityManager entities) {
    var context = ((SharedSessionContractImplementor) entities).getPersistenceContextInternal();
    return !context.isFlushing() && context.getCascadeLevel() == 0 && context.isLoadFinished();
  }

  static boolean isDirty(EntityManager entities) {
    return ((Session) entities).isDirty();
  }

  /** Flushes unless the session's mode forbids that. */
  public static void flush(EntityManager entities) {
    ((JdbcSessionOwner) entities).flushBeforeTransactionCompletion();
  }

  /** Does all that comes before a commit, and stops further flushes until the result runs. */
  public static Runnable writeAll(EntityManager entities) {
    Session session = (Session) entities;
    FlushMode before = session.getHibernateFlushMode();
    ((JdbcSessionOwner) entities).beforeTransactionCompletion();
    session.setHibernateFlushMode(FlushMode.MANUAL);
    // Spring restores the mode of a read-only transaction by itself.
    return before == FlushMode.MANUAL ? () -> {} : () -> session.setHibernateFlushMode(before);
  }

  /** JPA's own method leaves the collections and the results of queries. */
  public static void evictAll(EntityManagerFactory factory) {
    if (factory.getCache() instanceof org.hibernate.Cache cache) {
      cache.evictAllRegions();
    }
  }
}
