package covenant.spring.local;

import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.BoundEntities;
import covenant.spring.core.HibernateSessions;
import jakarta.persistence.EntityManager;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.EntityManagerProxy;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * The flushes that wait until other SQL must see their changes. A flush checks every entity, so one
 * at the end of each method would make a listener's loop over many rows take quadratic time.
 */
final class OwedFlushes {
  /** A smaller session flushes at once, so that an error comes from the method that caused it. */
  private static final int MANY_ENTITIES = 100;

  private final Thread thread = Thread.currentThread();
  private final Set<Object> sessions = ConcurrentHashMap.newKeySet();

  /** It returns false if the thread's EntityManager of this factory must flush now. */
  static boolean defer(CovenantTransactionManager transactions, Object factory) {
    EntityManager entities = BoundEntities.of(factory);
    if (!BoundEntities.isHibernates(entities)
        || HibernateSessions.size(entities) < MANY_ENTITIES
        || !JoinedEntities.flushesAtCommit(transactions, entities)) {
      return false;
    }
    if (transactions.getResource(OwedFlushes.class) == null) {
      transactions.putResource(OwedFlushes.class, new OwedFlushes());
    }
    OwedFlushes owed = (OwedFlushes) transactions.getResource(OwedFlushes.class);
    if (owed.thread != Thread.currentThread()) {
      return false;
    }
    owed.sessions.add(entities);
    Guarded.bind(factory, owed);
    return true;
  }

  /** Its EntityManager flushes before a call that would discard the changes. */
  private static final class Guarded extends EntityManagerHolder {
    private static final Set<String> DISCARDING =
        Set.of("clear", "detach", "evict", "refresh", "unwrap", "getDelegate");

    private Guarded(EntityManager entities) {
      super(entities);
      setSynchronizedWithTransaction(true);
    }

    static void bind(Object factory, OwedFlushes owed) {
      if (TransactionSynchronizationManager.getResource(factory) instanceof Guarded) {
        return;
      }
      EntityManager own = BoundEntities.of(factory);
      var springs = (EntityManagerHolder) TransactionSynchronizationManager.unbindResource(factory);
      ProxyFactory proxy = new ProxyFactory(springs.getEntityManager());
      proxy.addInterface(EntityManagerProxy.class);
      proxy.addAdvice(
          (MethodInterceptor)
              call -> {
                String name = call.getMethod().getName();
                if (DISCARDING.contains(name)) {
                  owed.pay();
                }
                return name.equals("getTargetEntityManager") ? own : call.proceed();
              });
      TransactionSynchronizationManager.bindResource(
          factory, new Guarded((EntityManager) proxy.getProxy()));
    }
  }

  void pay() {
    for (Object one : List.copyOf(sessions)) {
      // An entity's listener may run SQL amid the session's own work.
      if (thread == Thread.currentThread()
          && HibernateSessions.isIdle((EntityManager) one)
          && sessions.remove(one)) {
        HibernateSessions.flush((EntityManager) one);
      }
    }
  }
}
