package covenant.spring.core;

import covenant.jta.CovenantTransactionManager;
import jakarta.persistence.EntityManagerFactory;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.Map;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.event.service.spi.EventListenerRegistry;
import org.hibernate.event.spi.EventType;
import org.hibernate.event.spi.MergeContext;
import org.hibernate.event.spi.MergeEvent;
import org.hibernate.event.spi.MergeEventListener;
import org.hibernate.event.spi.PersistContext;
import org.hibernate.event.spi.PersistEvent;
import org.hibernate.event.spi.PersistEventListener;

/**
 * Refuses to write an entity under another {@code @DS} than the one under which its session got it.
 * Hibernate writes late, when the annotated method may have returned.
 */
public final class RoutedEntities implements PersistEventListener, MergeEventListener {
  private record Keys(Map<Object, String> byEntity) {}

  private final DynamicRouter router;
  private final CovenantTransactionManager transactions;

  private RoutedEntities(DynamicRouter router, CovenantTransactionManager transactions) {
    this.router = router;
    this.transactions = transactions;
  }

  /** It does nothing for another provider's factory. */
  public static void listenTo(
      EntityManagerFactory any, DynamicRouter router, CovenantTransactionManager transactions) {
    if (any instanceof SessionFactoryImplementor factory) {
      RoutedEntities routed = new RoutedEntities(router, transactions);
      EventListenerRegistry events = factory.getEventEngine().getListenerRegistry();
      events.getEventListenerGroup(EventType.PERSIST).appendListener(routed);
      events.getEventListenerGroup(EventType.MERGE).appendListener(routed);
      events
          .getEventListenerGroup(EventType.POST_LOAD)
          .appendListener(event -> routed.firstKeyOf(event.getEntity()));
      events
          .getEventListenerGroup(EventType.PRE_INSERT)
          .appendListener(event -> routed.check(event.getEntity()));
      events
          .getEventListenerGroup(EventType.PRE_UPDATE)
          .appendListener(event -> routed.check(event.getEntity()));
      events
          .getEventListenerGroup(EventType.PRE_DELETE)
          .appendListener(event -> routed.check(event.getEntity()));
    }
  }

  private String firstKeyOf(Object entity) {
    if (transactions.getTransaction() == null) {
      return DynamicRouter.key();
    }
    if (transactions.getResource(this) == null) {
      transactions.putResource(
          this, new Keys(Collections.synchronizedMap(new IdentityHashMap<>())));
    }
    return ((Keys) transactions.getResource(this))
        .byEntity.computeIfAbsent(entity, unused -> DynamicRouter.key());
  }

  /** It returns false, because Hibernate would take true for a silent veto. */
  private boolean check(Object entity) {
    String first = firstKeyOf(entity);
    if (router.differ(first, DynamicRouter.key()) && router.isNamed(first)) {
      String why =
          "an entity from @DS(\"%s\") would be written to another database;"
              + " call a @Transactional method for each database inside Covenant.run";
      throw transactions.getTransaction().refuse("CANNOT_JOIN", why.formatted(first));
    }
    return false;
  }

  @Override
  public void onPersist(PersistEvent event) {
    firstKeyOf(event.getObject());
  }

  @Override
  public void onPersist(PersistEvent event, PersistContext cascade) {
    onPersist(event);
  }

  @Override
  public void onMerge(MergeEvent event) {
    firstKeyOf(event.getResult());
  }

  @Override
  public void onMerge(MergeEvent event, MergeContext cascade) {
    onMerge(event);
  }
}
