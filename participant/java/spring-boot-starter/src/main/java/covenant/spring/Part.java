package covenant.spring;

import covenant.jta.ConnectionHook.Owner;
import covenant.jta.CovenantTransaction;
import java.sql.SQLException;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.Objects;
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
  final LocalManager manager;
  final TransactionDefinition definition;
  final CovenantTransaction transaction;
  final boolean isRoot;

  /** The manager's own object, or null if it has begun nothing. */
  Object local;

  /** What the manager has bound for its data source, or null. */
  Object holder;

  private final Part outer = innermost();

  /** Its EntityManager existed before, as with open-in-view. */
  private final boolean hasOlderEntities;

  /** Its EntityManager is off the thread for good. */
  private boolean isDetached;

  Part(
      LocalManager manager,
      TransactionDefinition definition,
      CovenantTransaction transaction,
      boolean isRoot) {
    this.manager = manager;
    this.definition = definition;
    this.transaction = transaction;
    this.isRoot = isRoot;
    hasOlderEntities = TransactionSynchronizationManager.hasResource(manager.resource());
    setInnermost(this);
  }

  private static Part innermost() {
    return (Part) TransactionSynchronizationManager.getResource(Part.class);
  }

  private static void setInnermost(Part part) {
    TransactionSynchronizationManager.unbindResourceIfPossible(Part.class);
    if (part != null) {
      TransactionSynchronizationManager.bindResource(Part.class, part);
    }
  }

  /** Those of the thread, from the innermost one outwards. */
  static Stream<Part> all() {
    return Stream.iterate(innermost(), Objects::nonNull, part -> part.outer);
  }

  /** The part in which a method of this manager takes part, or null if it needs a new one. */
  static Part of(LocalManager manager, CovenantTransaction transaction) {
    return all()
        .filter(part -> part.transaction.equals(transaction))
        .filter(part -> part.manager.resource() == manager.resource())
        .filter(part -> part.isBound() || part == innermost())
        .findFirst()
        .orElse(null);
  }

  boolean isBound() {
    return local != null && !isDetached;
  }

  /** Lets the manager open its sessions. */
  void begin() {
    Object opened = manager.transaction();
    LocalCalls.begin(
        isRoot ? Owner.ROOT : Owner.GUEST, () -> manager.step("doBegin", opened, definition));
    local = opened;
    holder = TransactionSynchronizationManager.getResource(manager.source());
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
    return local instanceof SmartTransactionObject smart && smart.isRollbackOnly();
  }

  void flush() {
    if (isBound() && manager.hasEntities()) {
      ((SmartTransactionObject) local).flush();
    }
  }

  /** Runs the manager's doCommit, doRollback or doSetRollbackOnly. */
  void end(String step) {
    manager.end(step, local, definition);
  }

  /** Whether a nested transaction would have nothing of it to undo but SQL. */
  boolean allowsChild() {
    return !isBound()
        || !manager.hasEntities()
        || (!hasOlderEntities && JoinedEntities.isEmpty(manager.resource()));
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
        manager.step("doCleanupAfterCompletion", local);
      }
    } finally {
      local = null;
      setInnermost(outer);
    }
  }

  private Runnable suspend() {
    if (isDetached) {
      TransactionSynchronizationManager.unbindResource(manager.source());
      return () -> TransactionSynchronizationManager.bindResource(manager.source(), holder);
    }
    Object bound = manager.transaction();
    Object sessions = manager.step("doSuspend", bound);
    return () -> manager.step("doResume", bound, sessions);
  }

  /** Takes all parts and their sessions off the thread. The result puts them back. */
  static Runnable suspendAll() {
    Part innermost = innermost();
    Deque<Runnable> resumes = new ArrayDeque<>();
    all().filter(part -> part.local != null).forEach(part -> resumes.push(part.suspend()));
    setInnermost(null);
    return () -> {
      resumes.forEach(Runnable::run);
      setInnermost(innermost);
    };
  }
}
