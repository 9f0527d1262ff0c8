package covenant.spring.local;

import covenant.jta.CovenantTransaction;
import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.JoinedMethod;
import covenant.spring.core.Method;
import covenant.spring.core.OwnManager;
import covenant.spring.core.SpringTransactions;
import jakarta.transaction.UserTransaction;
import java.time.Duration;
import java.util.List;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.jta.JtaTransactionObject;
import org.springframework.transaction.support.DefaultTransactionStatus;

/** Runs Covenant's transaction beneath a manager that still opens and closes its own sessions. */
final class LocalTransactions extends SpringTransactions {
  private static final long serialVersionUID = 1;
  private final transient OwnManager manager;

  LocalTransactions(CovenantTransactionManager transactions, OwnManager manager) {
    super(transactions, LocalSessions.ALL);
    this.manager = manager;
  }

  private static LocalMethod methodOf(DefaultTransactionStatus status) {
    return (LocalMethod) status.getTransaction();
  }

  private static boolean isRoot(DefaultTransactionStatus status) {
    return status.hasTransaction() && methodOf(status).isRoot();
  }

  @Override
  protected JtaTransactionObject doGetJtaTransaction(UserTransaction transaction) {
    LocalMethod method = new LocalMethod(transaction, manager);
    method.other = OtherManagers.transactionFor(manager);
    method.isAside =
        method.other != null
            || OtherManagers.haveSuspended(part -> part.manager.source() == manager.source());
    return method;
  }

  @Override
  protected boolean isExistingTransaction(Object any) {
    LocalMethod method = (LocalMethod) any;
    return method.isAside
        ? method.other != null
        : super.isExistingTransaction(method) || Part.of(manager) != null;
  }

  @Override
  protected boolean useSavepointForNestedTransaction() {
    return OtherManagers.transactionFor(manager) != null;
  }

  @Override
  protected void doBegin(Object any, TransactionDefinition definition) {
    LocalMethod method = (LocalMethod) any;
    if (method.isAside) {
      Object outer = doSuspend(method);
      method.resumeAside = () -> doResume(method, outer);
    }
    super.doBegin(method, definition);
  }

  /** The manager enforces the timeout in its own way. */
  @Override
  protected void applyTimeout(JtaTransactionObject method, int timeout) {}

  /** The manager joins its own, and leaves those of the other managers alone. */
  @Override
  protected void joinOpenSessions() {}

  @Override
  protected void setUpRoot(Method method, TransactionDefinition definition) {
    CovenantTransaction transaction = transactions.getTransaction();
    if (determineTimeout(definition) > 0) {
      transaction.setGlobalTimeout(Duration.ofSeconds(determineTimeout(definition)));
    }
    Part part = new Part(manager, definition, transaction, true);
    ((LocalMethod) method).part = part;
    part.begin();
  }

  @Override
  protected void setIsolationOfChild(TransactionDefinition definition) {
    if (Part.of(manager) == null) {
      super.setIsolationOfChild(definition);
    }
  }

  @Override
  protected void beginCallbacks(DefaultTransactionStatus status, TransactionDefinition definition) {
    if (isRoot(status) && status.isNewSynchronization()) {
      methodOf(status).part.prepareSynchronization();
    } else {
      super.beginCallbacks(status, definition);
    }
  }

  @Override
  protected JoinedMethod joinedMethodFor(Method any, TransactionDefinition definition) {
    LocalMethod method = (LocalMethod) any;
    method.part = method.isAside ? null : Part.of(manager);
    if (method.isAside || method.part != null) {
      return null;
    }
    method.part = new Part(manager, definition, transactions.getTransaction(), false);
    return new LocalJoinedMethod(this, method.part);
  }

  private record Suspended(Object transaction, Runnable resumeParts) {}

  /**
   * The writing sessions of other managers go on working for their transaction, until a new one
   * begins.
   */
  @Override
  protected Object doSuspend(Object any) {
    LocalMethod method = (LocalMethod) any;
    Object other = method.other;
    if (other != null) {
      method.other = null;
      Object sessions = Step.SUSPEND.run(manager, other);
      return (Runnable) () -> Step.RESUME.run(manager, other, sessions);
    }
    Runnable resumeParts =
        Part.suspend(part ->
            !part.isBound()
                || part.definition.isReadOnly()
                || part.manager.source() == manager.source());
    List<Part> staying = Part.list();
    Part.setAll(List.of());
    Object transaction = super.doSuspend(method);
    Part.setAll(staying);
    return new Suspended(transaction, resumeParts);
  }

  @Override
  protected void doResume(Object method, Object suspended) {
    if (suspended instanceof Runnable resumeOther) {
      resumeOther.run();
      return;
    }
    try {
      super.doResume(method, ((Suspended) suspended).transaction);
    } finally {
      ((Suspended) suspended).resumeParts.run();
    }
  }

  /** A rollback to a savepoint clears the manager's rollback-only flag. A child is marked alone. */
  @Override
  protected void markForRollback(DefaultTransactionStatus status) {
    Part part = methodOf(status).part;
    CovenantTransaction current = transactions.getTransaction();
    if (methodOf(status).other != null) {
      Step.SET_ROLLBACK_ONLY.run(
          manager, Step.status(methodOf(status).other, TransactionDefinition.withDefaults()));
    } else if (part.isBound() && (current == null || current == part.transaction)) {
      part.run(Step.SET_ROLLBACK_ONLY);
    } else if (part.readsForCaller && current == part.transaction) {
      part.isMarked = true;
    } else {
      super.markForRollback(status);
    }
  }

  /** A JDBC manager does not call beforeCommit in a transaction that is marked for rollback. */
  @Override
  protected boolean shouldCommitOnGlobalRollbackOnly() {
    List<Part> parts = Part.list();
    Part part = parts.isEmpty() ? null : parts.get(0);
    return part == null
        || !part.isRoot
        || !part.isRollbackOnly()
        || (Boolean) Step.COMMITS_IF_MARKED.run(part.manager);
  }

  @Override
  protected void prepareForCommit(DefaultTransactionStatus status) {
    super.prepareForCommit(status);
    if (isRoot(status)) {
      methodOf(status).part.run(Step.PREPARE_FOR_COMMIT);
    }
  }

  private RootEnd endOf(DefaultTransactionStatus status) {
    return new RootEnd(
        methodOf(status).part, () -> super.commitRoot(status), () -> super.rollBackRoot(status));
  }

  @Override
  protected void commitRoot(DefaultTransactionStatus status) {
    endOf(status).commit();
  }

  @Override
  protected void rollBackRoot(DefaultTransactionStatus status) {
    endOf(status).rollBack();
  }

  @Override
  protected void doCleanupAfterCompletion(Object any) {
    LocalMethod method = (LocalMethod) any;
    try {
      if (method.isRoot() && method.part != null) {
        method.part.close();
      }
    } finally {
      super.doCleanupAfterCompletion(method);
      method.resumeAside.run();
    }
  }
}
