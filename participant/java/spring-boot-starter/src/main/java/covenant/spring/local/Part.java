package covenant.spring.local;

import covenant.jta.CovenantTransaction;
import covenant.jta.internal.hooks.ConnectionHook.Owner;
import covenant.spring.core.BoundEntities;
import covenant.spring.core.OwnManager;
import covenant.spring.core.RawPools;
import jakarta.transaction.Status;
import java.sql.SQLException;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.springframework.jdbc.CannotGetJdbcConnectionException;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.SmartTransactionObject;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * What one of the application's managers has open in the thread's transaction. The root is that of
 * the manager that began it. Each other manager has one for the time of its method.
 */
final class Part {
  /** The parts of a thread, from the innermost one outwards. */
  private record Stack(List<Part> parts) {}

  final OwnManager manager;
  final TransactionDefinition definition;
  final CovenantTransaction transaction;
  final boolean isRoot;

  /** Its EntityManager existed before, as with open-in-view. */
  boolean hasOlderEntities;

  /** The manager's own object, or null if it has nothing open. */
  Object local;

  /** What the manager has bound for its data source, or null. */
  Object holder;

  /** It is a read-only method that loads into the EntityManager of a JTA transaction. */
  boolean readsForCaller;

  /** Such a method is marked for rollback, but its caller may go on. */
  boolean isMarked;

  /** Its EntityManager is off the thread for good. */
  private boolean isDetached;

  Part(
      OwnManager manager,
      TransactionDefinition definition,
      CovenantTransaction transaction,
      boolean isRoot) {
    this.manager = manager;
    this.definition = definition;
    this.transaction = transaction;
    this.isRoot = isRoot;
    List<Part> parts = new ArrayList<>(list());
    parts.add(0, this);
    setAll(parts);
  }

  /** Those of the thread, from the innermost one outwards. */
  static Stream<Part> all() {
    return list().stream();
  }

  /** As {@link #all}, for what runs in every transaction, where a stream costs too much. */
  static List<Part> list() {
    return TransactionSynchronizationManager.getResource(Part.class) instanceof Stack stack
        ? stack.parts
        : List.of();
  }

  static void setAll(List<Part> parts) {
    TransactionSynchronizationManager.unbindResourceIfPossible(Part.class);
    if (!parts.isEmpty()) {
      TransactionSynchronizationManager.bindResource(Part.class, new Stack(parts));
    }
  }

  /** The part in which a method of this manager takes part, or null if it needs a new one. */
  static Part of(OwnManager manager) {
    List<Part> parts = list();
    for (Part part : parts) {
      if (part.manager.resource() == manager.resource()
          && part.isActive()
          && (part.isBound() || part == parts.get(0))) {
        return part;
      }
    }
    return null;
  }

  boolean isActive() {
    int status = transaction.getStatus();
    return status == Status.STATUS_ACTIVE || status == Status.STATUS_MARKED_ROLLBACK;
  }

  boolean isBound() {
    return local != null && !isDetached;
  }

  /** Whether a manager that is no bean has suspended its sessions. */
  boolean isOffThread() {
    return isBound()
        && holder != null
        && TransactionSynchronizationManager.getResource(manager.source()) != holder
        // An application that only unbinds the connection leaves Spring's callbacks on the thread.
        && !(TransactionSynchronizationManager.isSynchronizationActive()
            && TransactionSynchronizationManager.getSynchronizations().stream()
                .anyMatch(RawPools.class::isInstance));
  }

  /** Lets the manager open its sessions. */
  void begin() {
    hasOlderEntities = TransactionSynchronizationManager.hasResource(manager.resource());
    Object opened = Step.GET_TRANSACTION.run(manager);
    LocalCalls.begin(
        isRoot ? Owner.ROOT : Owner.GUEST, () -> Step.BEGIN.run(manager, opened, definition));
    local = opened;
    holder = TransactionSynchronizationManager.getResource(manager.source());
  }

  /** Lets the manager begin Spring's list of callbacks, and publish its modes. */
  void prepareSynchronization() {
    Step.PREPARE_SYNCHRONIZATION.run(manager, Step.status(local, definition), definition);
  }

  /** A lazy proxy holds the root's mode back, and it is too late once others use the database. */
  void applyReadOnlyMode() {
    if (isRoot
        && definition.isReadOnly()
        && holder instanceof ConnectionHolder bound
        && !manager.hasEntities()) {
      try {
        DataSourceUtils.getTargetConnection(bound.getConnection()).isReadOnly();
      } catch (SQLException e) {
        throw new CannotGetJdbcConnectionException("the transaction has no connection", e);
      }
    }
  }

  boolean isRollbackOnly() {
    return isMarked || (local instanceof SmartTransactionObject smart && smart.isRollbackOnly());
  }

  void flush() {
    if (isBound() && manager.hasEntities()) {
      ((SmartTransactionObject) local).flush();
    }
  }

  /** Runs a template method that takes the transaction's status, such as doCommit. */
  void run(Step step) {
    if (local != null) {
      step.run(manager, Step.status(local, definition));
    }
  }

  /** Whether a nested transaction would have nothing of it to undo but SQL. */
  boolean allowsChild() {
    return !isBound()
        || !manager.hasEntities()
        || (!hasOlderEntities && BoundEntities.isEmpty(manager.resource()));
  }

  /** Takes an unused EntityManager off the thread, so that a child gets one of its own. */
  void makeRoomForChild() {
    if (isBound() && manager.hasEntities() && allowsChild()) {
      isDetached = true;
      TransactionSynchronizationManager.unbindResource(manager.resource());
    }
  }

  /** Lets the manager close its sessions, and takes this part off the thread. */
  void close() {
    try {
      if (local != null) {
        Step.CLEAN_UP.run(manager, local);
      }
    } finally {
      forget();
    }
  }

  /** Takes this part off the thread. Whoever runs the result closes its sessions. */
  Runnable closeLater() {
    Object opened = local;
    Runnable resume = suspend();
    forget();
    return () -> {
      // The manager takes whatever it finds under its keys off the thread.
      List<Runnable> others =
          Stream.of(manager.resource(), manager.source()).map(Part::setAside).toList();
      try {
        resume.run();
        Step.CLEAN_UP.run(manager, opened);
      } finally {
        others.forEach(Runnable::run);
      }
    };
  }

  private void forget() {
    local = null;
    List<Part> parts = new ArrayList<>(list());
    parts.remove(this);
    setAll(parts);
  }

  private static Runnable setAside(Object key) {
    Object value = TransactionSynchronizationManager.unbindResourceIfPossible(key);
    return value == null
        ? () -> {}
        : () -> TransactionSynchronizationManager.bindResource(key, value);
  }

  private Runnable suspend() {
    if (isDetached) {
      return setAside(manager.source());
    }
    if (isOffThread()) {
      return () -> {};
    }
    Object bound = Step.GET_TRANSACTION.run(manager);
    Object sessions = Step.SUSPEND.run(manager, bound);
    return () -> Step.RESUME.run(manager, bound, sessions);
  }

  /** Takes parts and their sessions off the thread. The result puts them back. */
  static Runnable suspend(Predicate<Part> isChosen) {
    List<Part> before = list();
    if (before.isEmpty()) {
      return () -> setAll(before);
    }
    Deque<Runnable> resumes = new ArrayDeque<>();
    all()
        .filter(part -> part.local != null && isChosen.test(part))
        .forEach(part -> resumes.push(part.suspend()));
    setAll(all().filter(isChosen.negate()).toList());
    return () -> {
      resumes.forEach(Runnable::run);
      setAll(before);
    };
  }
}
