package covenant.spring.core;

import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.EntityCopy.Row;
import jakarta.persistence.EntityManagerFactory;
import jakarta.transaction.Status;
import java.util.Collections;
import java.util.Set;
import java.util.WeakHashMap;
import org.hibernate.Hibernate;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.event.service.spi.EventListenerRegistry;
import org.hibernate.event.spi.DeleteContext;
import org.hibernate.event.spi.DeleteEvent;
import org.hibernate.event.spi.DeleteEventListener;
import org.hibernate.event.spi.EventSource;
import org.hibernate.event.spi.EventType;
import org.hibernate.event.spi.MergeContext;
import org.hibernate.event.spi.MergeEvent;
import org.hibernate.event.spi.MergeEventListener;
import org.hibernate.event.spi.PersistContext;
import org.hibernate.event.spi.PersistEvent;
import org.hibernate.event.spi.PersistEventListener;
import org.hibernate.event.spi.PostDeleteEvent;
import org.hibernate.event.spi.PostDeleteEventListener;
import org.hibernate.event.spi.PostLoadEvent;
import org.hibernate.event.spi.PostLoadEventListener;
import org.hibernate.event.spi.PostUpdateEvent;
import org.hibernate.event.spi.PostUpdateEventListener;
import org.hibernate.persister.entity.EntityPersister;

/**
 * Tells {@link LateChanges} what the sessions of a factory do, through Hibernate's event system.
 */
public final class EntityEvents
    implements PostLoadEventListener,
        PersistEventListener,
        MergeEventListener,
        DeleteEventListener,
        PostUpdateEventListener,
        PostDeleteEventListener {
  private static final Set<Object> FACTORIES = Collections.newSetFromMap(new WeakHashMap<>());
  private final CovenantTransactionManager transactions;

  private EntityEvents(CovenantTransactionManager transactions) {
    this.transactions = transactions;
  }

  /** It does nothing for another provider's factory, or a second time. */
  public static synchronized void listenTo(
      EntityManagerFactory any, CovenantTransactionManager transactions) {
    if (any instanceof SessionFactoryImplementor factory && FACTORIES.add(factory)) {
      EntityEvents events = new EntityEvents(transactions);
      EventListenerRegistry registry = factory.getEventEngine().getListenerRegistry();
      registry.getEventListenerGroup(EventType.POST_LOAD).appendListener(events);
      registry.getEventListenerGroup(EventType.PERSIST).appendListener(events);
      registry.getEventListenerGroup(EventType.MERGE).appendListener(events);
      registry.getEventListenerGroup(EventType.DELETE).appendListener(events);
      registry.getEventListenerGroup(EventType.POST_UPDATE).appendListener(events);
      registry.getEventListenerGroup(EventType.POST_DELETE).appendListener(events);
    }
  }

  /** A local session joins only if Spring or the application asks for that. */
  private void watchIfUnjoined(EventSource session, boolean writes) {
    if (JtaRoots.isCurrent(transactions)
        && transactions.getStatus() == Status.STATUS_ACTIVE
        && session != null
        && !session.getTransactionCoordinator().getTransactionCoordinatorBuilder().isJta()
        && !session.isTransactionInProgress()) {
      LateChanges.of(transactions).watch(session, false);
      if (writes) {
        LateChanges.of(transactions).expectFlush(session);
      }
    }
  }

  @Override
  public void onPostLoad(PostLoadEvent event) {
    watchIfUnjoined(event.getSession(), false);
    for (LateChanges changes : LateChanges.ofThread()) {
      changes.loaded(
          event.getSession(), event.getEntity(), new Row(event.getPersister(), event.getId()));
    }
  }

  @Override
  public void onPersist(PersistEvent event) {
    watchIfUnjoined(event.getSession(), true);
    LateChanges.ofThread().forEach(changes -> changes.persisted(event.getObject()));
  }

  @Override
  public void onPersist(PersistEvent event, PersistContext cascade) {
    onPersist(event);
  }

  @Override
  public void onMerge(MergeEvent event) {
    watchIfUnjoined(event.getSession(), true);
    Object given = event.getOriginal();
    for (LateChanges changes : LateChanges.ofThread()) {
      if (Hibernate.isInitialized(given)
          && Hibernate.unproxy(given) != Hibernate.unproxy(event.getResult())) {
        changes.merged(Hibernate.unproxy(given));
      }
    }
  }

  @Override
  public void onMerge(MergeEvent event, MergeContext cascade) {
    onMerge(event);
  }

  @Override
  public void onDelete(DeleteEvent event) {
    watchIfUnjoined(event.getSession(), true);
  }

  @Override
  public void onDelete(DeleteEvent event, DeleteContext cascade) {
    onDelete(event);
  }

  @Override
  public void onPostUpdate(PostUpdateEvent event) {
    for (LateChanges changes : LateChanges.ofThread()) {
      changes.updated(
          event.getEntity(),
          new Row(event.getPersister(), event.getId()),
          event.getState(),
          event.getDirtyProperties());
    }
  }

  @Override
  public void onPostDelete(PostDeleteEvent event) {
    for (LateChanges changes : LateChanges.ofThread()) {
      changes.deleted(new Row(event.getPersister(), event.getId()));
    }
  }

  @Override
  public boolean requiresPostCommitHandling(EntityPersister persister) {
    return false;
  }
}
