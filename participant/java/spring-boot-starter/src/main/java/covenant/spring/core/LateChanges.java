package covenant.spring.core;

import covenant.jta.AbortedException;
import covenant.jta.CovenantTransaction;
import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.EntityCopy.Row;
import jakarta.transaction.RollbackException;
import jakarta.transaction.Synchronization;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Predicate;
import javax.sql.DataSource;
import org.hibernate.FlushMode;
import org.hibernate.Session;
import org.hibernate.SessionEventListener;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.engine.spi.SharedSessionContractImplementor;
import org.springframework.orm.jpa.EntityManagerFactoryInfo;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Watches the entities of a JTA transaction whose sessions have ended with a method, or have not
 * joined. Before the commit, each change to one of them is written or refused. Spring alone would
 * drop it, or let it overwrite what another session has written.
 */
final class LateChanges implements Synchronization {
  /** So many of the first and of the last objects for a row are compared at each update. */
  private static final int NEAR = 8;

  /** A suspended transaction must hear of what an inner one saves. */
  private static final ThreadLocal<Set<LateChanges>> OF_THREAD =
      ThreadLocal.withInitial(ConcurrentHashMap::newKeySet);

  /**
   * @param isRouted its statements might go to another database at the commit
   * @param isSprings the application cannot use it once it has left the thread
   */
  private record Watched(
      SessionImplementor session, boolean isRouted, boolean isSprings, List<EntityCopy> copies) {}

  private final CovenantTransaction transaction;
  private final Set<LateChanges> ofThread = OF_THREAD.get();
  private final Map<Object, Watched> sessions = new IdentityHashMap<>();
  private final Map<Row, List<EntityCopy>> byRow = new HashMap<>();

  /** The objects that have a row. One that is not watched has no value. */
  private final Map<Object, EntityCopy> stored = new IdentityHashMap<>();

  /** The sessions outside any method that were asked to write something, and have not yet. */
  private final Set<Object> unflushed = ConcurrentHashMap.newKeySet();

  private LateChanges(CovenantTransaction transaction) {
    this.transaction = transaction;
  }

  static Set<LateChanges> ofThread() {
    return OF_THREAD.get();
  }

  /** That of the thread's transaction. */
  static LateChanges of(CovenantTransactionManager transactions) {
    if (transactions.getResource(LateChanges.class) instanceof LateChanges known) {
      return known;
    }
    LateChanges changes = new LateChanges(transactions.getTransaction());
    try {
      // It runs before the interposed ones, in which the sessions flush.
      changes.transaction.registerSynchronization(changes);
    } catch (RollbackException marked) {
      // A rollback to a savepoint may still let the transaction commit.
      transactions.registerInterposedSynchronization(changes);
    }
    transactions.putResource(LateChanges.class, changes);
    changes.ofThread.add(changes);
    return changes;
  }

  /** Watches the thread's sessions that are older than its transaction, as with open-in-view. */
  static void watchUnjoined(CovenantTransactionManager transactions) {
    watchBound(transactions, key -> !writes((SessionImplementor) BoundEntities.of(key)));
  }

  static void watchBound(CovenantTransactionManager transactions, Set<Object> except) {
    watchBound(transactions, key -> !except.contains(key));
  }

  private static void watchBound(
      CovenantTransactionManager transactions, Predicate<Object> isChosen) {
    for (Object key : List.copyOf(TransactionSynchronizationManager.getResourceMap().keySet())) {
      DataSource source =
          key instanceof EntityManagerFactoryInfo info ? info.getDataSource() : null;
      if (BoundEntities.of(key) instanceof SessionImplementor session
          && isChosen.test(key)
          && (source == null || Routes.reachesCovenant(source))) {
        EntityEvents.listenTo(
            ((SharedSessionContractImplementor) session).getFactory(), source, transactions);
        of(transactions).watchAll(session, Routes.isRouter(source));
      }
    }
  }

  private synchronized void watchAll(SessionImplementor session, boolean isRouted) {
    if (sessions.putIfAbsent(session, new Watched(session, isRouted, true, new ArrayList<>()))
        == null) {
      for (var one : session.getPersistenceContextInternal().reentrantSafeEntityEntries()) {
        loaded(
            session, one.getKey(), new Row(one.getValue().getPersister(), one.getValue().getId()));
      }
    }
  }

  /** Watches what a session loads from now on. */
  synchronized void watch(SessionImplementor session, boolean isRouted) {
    sessions.computeIfAbsent(
        session, unused -> new Watched(session, isRouted, false, new ArrayList<>()));
  }

  synchronized void loaded(Object session, Object entity, Row row) {
    Watched watched = sessions.get(session);
    if (watched == null) {
      return;
    }
    if (writes(watched.session)
        && (watched.isRouted || watched.session.getTenantIdentifierValue() != null)) {
      // Another session's entity with this id may be in another database.
      row = new Row(row.persister(), new Object());
    }
    EntityCopy copy = row.persister().isMutable() ? new EntityCopy(entity, row) : null;
    stored.put(entity, copy);
    if (copy != null) {
      watched.copies.add(copy);
      byRow.computeIfAbsent(row, unused -> new ArrayList<>()).add(copy);
    }
  }

  void expectFlush(SessionImplementor session) {
    if (unflushed.add(session)) {
      ((Session) session)
          .addEventListeners(
              new SessionEventListener() {
                private static final long serialVersionUID = 1;

                @Override
                public void flushStart() {
                  unflushed.remove(session);
                }
              });
    }
  }

  synchronized void detached(Object entity) {
    stored.replace(entity, null);
  }

  /** Outside any method, the shared EntityManager passes a clear to a new session. It means all. */
  synchronized void cleared(Object session) {
    Watched own = sessions.get(session);
    if (own == null && TransactionSynchronizationManager.isSynchronizationActive()) {
      return;
    }
    for (Watched watched : own == null ? sessions.values() : List.of(own)) {
      for (EntityCopy copy : watched.copies) {
        stored.remove(copy.entity);
        byRow.computeIfPresent(
            copy.row, (row, all) -> all.remove(copy) && all.isEmpty() ? null : all);
      }
      watched.copies.clear();
    }
  }

  synchronized void merged(Object entity, Object result) {
    EntityCopy copy = stored.putIfAbsent(entity, null);
    if (copy != null) {
      copy.saveAs(result);
    }
  }

  /**
   * @param written the attributes that have new values, or null if that is not known
   */
  synchronized void updated(Object entity, Row row, Object[] state, int[] written) {
    if (stored.get(entity) != null) {
      stored.get(entity).accept();
    }
    List<EntityCopy> copies = byRow.getOrDefault(row, new ArrayList<>());
    for (EntityCopy copy : copies) {
      if (copy.entity != entity) {
        int[] changes = copy.changes(stored::containsKey);
        if (changes.length > 0 && copy.agrees(state, changes)) {
          // The application has copied the changes by itself.
          copy.saveAs(entity);
        }
        copy.hearOf(entity, state, written);
      }
    }
    // A loop that updates one row must not visit all its earlier objects each time.
    if (copies.size() > 2 * NEAR) {
      List<EntityCopy> middle = copies.subList(NEAR, copies.size() - NEAR);
      middle.forEach(copy -> copy.isStale |= copy.entity != entity);
      middle.clear();
    }
  }

  synchronized void listUpdated(Object entity, Row row, String role) {
    byRow.getOrDefault(row, List.of()).stream()
        .filter(copy -> copy.entity != entity)
        .forEach(copy -> copy.staleLists.add(role));
  }

  synchronized void deleted(Object entity, Row row) {
    for (EntityCopy copy : byRow.getOrDefault(row, List.of())) {
      copy.isSaved |= copy.entity != entity;
      stored.remove(copy.entity);
    }
  }

  /** Whether a session will flush at the commit. */
  private static boolean writes(SessionImplementor session) {
    return session.isTransactionInProgress()
        && ((Session) session).getHibernateFlushMode() != FlushMode.MANUAL;
  }

  @Override
  public synchronized void beforeCompletion() {
    // The application's own subclass of JtaTransactionManager may have begun a read-only one.
    if (!TransactionSynchronizationManager.isActualTransactionActive()
        || !TransactionSynchronizationManager.isCurrentTransactionReadOnly()) {
      Set<Row> changedRows = new HashSet<>();
      List.copyOf(sessions.values()).forEach(watched -> settle(watched, changedRows));
    }
  }

  private void settle(Watched watched, Set<Row> changedRows) {
    SessionImplementor session = watched.session;
    boolean isJta = session.getTransactionCoordinator().getTransactionCoordinatorBuilder().isJta();
    if (!isJta && !session.isOpenOrWaitingForAutoClose() && unflushed.contains(session)) {
      throw refuse(
          "an EntityManager that had not joined was closed with unwritten changes",
          "call its joinTransaction()",
          isJta);
    }
    List<EntityCopy> changed = new ArrayList<>();
    for (EntityCopy copy : List.copyOf(watched.copies)) {
      if (copy.hasOverwritten) {
        throw refuseTwins(copy, isJta);
      }
      if (!isCurrent(session, copy) || copy.changes(null).length == 0) {
        continue;
      }
      int[] changes = copy.changes(stored::containsKey);
      if (changes.length == 0) {
        // It only lists children that were saved by themselves.
        copy.isSaved = true;
      } else if (copy.canFlush(changes) && changedRows.add(copy.row)) {
        changed.add(copy);
      } else {
        throw refuseTwins(copy, isJta);
      }
    }
    if (writes(session)) {
      leaveOutSaved(watched, Set.copyOf(changed), isJta);
      return;
    }
    if (changed.isEmpty()
        || (session.isOpen() && !session.isDefaultReadOnly() && !session.isDirty())) {
      return;
    }
    if (!isJta
        || watched.isRouted
        || !session.isOpenOrWaitingForAutoClose()
        || watched.copies.stream().anyMatch(copy -> copy.isSaved)) {
      throw refuse(
          "a change to an entity of "
              + changed.get(0).row.persister().getEntityName()
              + " would never be written, because no EntityManager of the transaction has it",
          "save the entity",
          isJta);
    }
    if (session.isOpen()) {
      session.joinTransaction();
    }
    ((Session) session).setHibernateFlushMode(FlushMode.AUTO);
  }

  /** A session would write again what another one has saved, and insert new children twice. */
  private void leaveOutSaved(Watched watched, Set<EntityCopy> changed, boolean isJta) {
    SessionImplementor session = watched.session;
    if (session.isOpen() && (!watched.isSprings || BoundEntities.isBound(session))) {
      return;
    }
    var context = session.getPersistenceContextInternal();
    for (EntityCopy copy : watched.copies) {
      if (!copy.isSaved) {
        continue;
      }
      if (changed.isEmpty() && !unflushed.contains(session)) {
        ((Session) session).setHibernateFlushMode(FlushMode.MANUAL);
      } else if (copy.hasSavedCollection) {
        throw refuseTwins(copy, isJta);
      } else if (!changed.contains(copy) && context.isEntryFor(copy.entity)) {
        context.setReadOnly(copy.entity, true);
      }
    }
  }

  private AbortedException refuseTwins(EntityCopy copy, boolean isJta) {
    String why = "two objects for one row of %s were changed, and one would overwrite the other";
    return refuse(
        why.formatted(copy.row.persister().getEntityName()),
        "do that work in one @Transactional method",
        isJta);
  }

  /** False if the application has deleted, refreshed or detached the entity. */
  private boolean isCurrent(SessionImplementor session, EntityCopy copy) {
    return stored.get(copy.entity) == copy
        && (!session.isOpenOrWaitingForAutoClose()
            || session.getPersistenceContextInternal().isEntryFor(copy.entity));
  }

  private AbortedException refuse(String problem, String cure, boolean isJta) {
    return transaction.refuse(
        "CANNOT_JOIN", problem + "; " + cure + (isJta ? "" : ", or set covenant.mode=jta"));
  }

  @Override
  public void afterCompletion(int status) {
    ofThread.remove(this);
  }
}
