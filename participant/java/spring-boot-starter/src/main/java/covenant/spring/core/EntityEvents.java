package covenant.spring.core;

import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.EntityCopy.Row;
import jakarta.persistence.EntityManagerFactory;
import jakarta.transaction.Status;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.WeakHashMap;
import javax.sql.DataSource;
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
import org.hibernate.event.spi.PostCollectionUpdateEvent;
import org.hibernate.event.spi.PostDeleteEvent;
import org.hibernate.event.spi.PostDeleteEventListener;
import org.hibernate.event.spi.PostLoadEvent;
import org.hibernate.event.spi.PostLoadEventListener;
import org.hibernate.event.spi.PostUpdateEvent;
import org.hibernate.event.spi.PostUpdateEventListener;
import org.hibernate.persister.entity.EntityPersister;
import org.springframework.transaction.support.TransactionSynchronizationManager;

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
  private final boolean isRouted;

  private EntityEvents(CovenantTransactionManager transactions, boolean isRouted) {
    this.isRouted = isRouted;
    this.transactions = transactions;
  }

  /** It does nothing for another provider's factory, or a second time. */
  public static synchronized void listenTo(
      EntityManagerFactory any, DataSource source, CovenantTransactionManager transactions) {
    if (any instanceof SessionFactoryImplementor factory && FACTORIES.add(factory)) {
      EntityEvents events = new EntityEvents(transactions, Routes.isRouter(source));
      EventListenerRegistry registry = factory.getEventEngine().getListenerRegistry();
      registry.getEventListenerGroup(EventType.POST_LOAD).appendListener(events);
      registry.getEventListenerGroup(EventType.PERSIST).appendListener(events);
      registry.getEventListenerGroup(EventType.MERGE).appendListener(events);
      registry.getEventListenerGroup(EventType.DELETE).appendListener(events);
      registry.getEventListenerGroup(EventType.POST_UPDATE).appendListener(events);
      registry.getEventListenerGroup(EventType.POST_DELETE).appendListener(events);
      registry
          .getEventListenerGroup(EventType.POST_COLLECTION_UPDATE)
          .appendListener(event -> onUpdate(event, factory));
      registry
          .getEventListenerGroup(EventType.EVICT)
          .appendListener(
              event -> LateChanges.ofThread().forEach(one -> one.detached(event.getObject())));
      registry
          .getEventListenerGroup(EventType.CLEAR)
          .appendListener(
              event -> LateChanges.ofThread().forEach(one -> one.cleared(event.getSession())));
    }
  }

  /** A session of no method never joins if it is local, and flushes only at the commit with JTA. */
  private void watchIfStray(EventSource session, boolean writes) {
    if (session == null || !JtaRoots.isCurrent(transactions)) {
      return;
    }
    boolean isStray =
        session.getTransactionCoordinator().getTransactionCoordinatorBuilder().isJta()
            ? (writes || !TransactionSynchronizationManager.isSynchronizationActive())
                && !BoundEntities.isBound(session)
            : !session.isTransactionInProgress();
    if (isStray && transactions.getStatus() == Status.STATUS_ACTIVE) {
      LateChanges.of(transactions).watch(session, isRouted);
      if (writes) {
        LateChanges.of(transactions).expectFlush(session);
      }
    }
  }

  @Override
  public void onPostLoad(PostLoadEvent event) {
    watchIfStray(event.getSession(), false);
    for (LateChanges changes : LateChanges.ofThread()) {
      changes.loaded(
          event.getSession(), event.getEntity(), new Row(event.getPersister(), event.getId()));
    }
  }

  @Override
  public void onPersist(PersistEvent event) {
    watchIfStray(event.getSession(), true);
  }

  @Override
  public void onPersist(PersistEvent event, PersistContext cascade) {
    onPersist(event);
  }

  @Override
  public void onMerge(MergeEvent event) {
    watchIfStray(event.getSession(), true);
    Object given = event.getOriginal();
    for (LateChanges changes : LateChanges.ofThread()) {
      if (Hibernate.isInitialized(given)
          && Hibernate.unproxy(given) != Hibernate.unproxy(event.getResult())) {
        changes.merged(Hibernate.unproxy(given), Hibernate.unproxy(event.getResult()));
      }
    }
  }

  @Override
  public void onMerge(MergeEvent event, MergeContext cascade) {
    onMerge(event);
  }

  @Override
  public void onDelete(DeleteEvent event) {
    watchIfStray(event.getSession(), true);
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

  private static void onUpdate(PostCollectionUpdateEvent event, SessionFactoryImplementor factory) {
    for (LateChanges changes : LateChanges.ofThread()) {
      var model = factory.getMappingMetamodel();
      String role = event.getCollection().getRole();
      if (event.getCollection() instanceof List
          && role != null
          && !model.getCollectionDescriptor(role).isInverse()) {
        Row row =
            new Row(
                model.getEntityDescriptor(event.getAffectedOwnerEntityName()),
                event.getAffectedOwnerIdOrNull());
        changes.listUpdated(event.getAffectedOwnerOrNull(), row, role);
      }
    }
  }

  @Override
  public void onPostDelete(PostDeleteEvent event) {
    for (LateChanges changes : LateChanges.ofThread()) {
      changes.deleted(event.getEntity(), new Row(event.getPersister(), event.getId()));
    }
  }

  @Override
  public boolean requiresPostCommitHandling(EntityPersister persister) {
    return false;
  }
}
