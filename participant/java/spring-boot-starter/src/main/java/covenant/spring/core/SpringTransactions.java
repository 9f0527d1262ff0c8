package covenant.spring.core;

import covenant.jta.AbortedException;
import covenant.jta.CovenantTransaction;
import covenant.jta.CovenantTransactionManager;
import covenant.jta.Nested;
import jakarta.transaction.SystemException;
import jakarta.transaction.UserTransaction;
import java.util.List;
import java.util.Set;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.transaction.CannotCreateTransactionException;
import org.springframework.transaction.NestedTransactionNotSupportedException;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.jta.JtaTransactionObject;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** Spring's JTA adapter, with what JTA 2.0 lacks: isolation levels, read-only mode and nesting. */
public class SpringTransactions extends JtaTransactionManager {
  private static final long serialVersionUID = 1;

  static final String JPA = "org.springframework.orm.jpa.JpaTransactionManager";
  public static final boolean HAS_JPA = ClassUtils.isPresent(JPA, null);

  private static final List<String> CUSTOMIZERS =
      List.of(
          "org.springframework.boot.transaction.autoconfigure.TransactionManagerCustomizers",
          "org.springframework.boot.autoconfigure.transaction.TransactionManagerCustomizers");

  protected final transient CovenantTransactionManager transactions;
  protected final transient Sessions sessions;

  /** Where the translators for the errors of a commit are, or null to translate none. */
  private transient ListableBeanFactory translators;

  public SpringTransactions(CovenantTransactionManager transactions) {
    this(transactions, Sessions.NONE);
  }

  @SuppressWarnings("this-escape") // No subclass overrides these setters.
  public SpringTransactions(CovenantTransactionManager transactions, Sessions sessions) {
    super(transactions, transactions);
    this.transactions = transactions;
    this.sessions = sessions;
    setTransactionSynchronizationRegistry(transactions);
    setAllowCustomIsolationLevels(true);
    setTransactionSynchronization(SYNCHRONIZATION_ON_ACTUAL_TRANSACTION);
    transactions.setNestingHook(() -> SpringChild.begin(sessions));
    transactions.setThreadHook(
        new Threads(
            getClass() == SpringTransactions.class
                ? this
                : new SpringTransactions(transactions, sessions)));
  }

  /**
   * As with JpaTransactionManager, a commit that fails throws a DataAccessException, and a method
   * without a transaction keeps its EntityManager.
   */
  public final SpringTransactions likeLocalManagers(ListableBeanFactory beans) {
    translators = beans;
    setTransactionSynchronization(SYNCHRONIZATION_ALWAYS);
    return this;
  }

  /** Applies spring.transaction.* and the application's customizers. */
  public final SpringTransactions withBootsSettings(ListableBeanFactory beans) {
    for (String name : CUSTOMIZERS) {
      if (ClassUtils.isPresent(name, null)) {
        Class<?> type = ClassUtils.resolveClassName(name, null);
        var customize = ClassUtils.getMethod(type, "customize", TransactionManager.class);
        beans
            .getBeanProvider(type)
            .ifAvailable(all -> ReflectionUtils.invokeMethod(customize, all, this));
      }
    }
    // A failed commit leaves nothing to roll back, and Spring would tell its listeners that an
    // unknown outcome is a rollback.
    setRollbackOnCommitFailure(false);
    return this;
  }

  public final SpringTransactions withSettingsOf(AbstractPlatformTransactionManager own) {
    setTransactionSynchronization(own.getTransactionSynchronization());
    setDefaultTimeout(own.getDefaultTimeout());
    setValidateExistingTransaction(own.isValidateExistingTransaction());
    setGlobalRollbackOnParticipationFailure(own.isGlobalRollbackOnParticipationFailure());
    setFailEarlyOnGlobalRollbackOnly(own.isFailEarlyOnGlobalRollbackOnly());
    setTransactionExecutionListeners(own.getTransactionExecutionListeners());
    return this;
  }

  protected void joinOpenSessions() {
    if (HAS_JPA) {
      BoundEntities.joinOpen(sessions == Sessions.NONE);
    }
  }

  @Override
  protected JtaTransactionObject doGetJtaTransaction(UserTransaction transaction) {
    return new Method(transaction);
  }

  private static Method methodOf(DefaultTransactionStatus status) {
    return (Method) status.getTransaction();
  }

  private static Nested childOf(DefaultTransactionStatus status) {
    return status.hasTransaction() ? methodOf(status).child : null;
  }

  @Override
  protected void doBegin(Object method, TransactionDefinition definition) {
    CovenantTransaction parent = transactions.getTransaction();
    boolean isNested =
        definition.getPropagationBehavior() == TransactionDefinition.PROPAGATION_NESTED;
    if (parent == null && isNested && isExistingTransaction(method)) {
      throw new NestedTransactionNotSupportedException(
          "another manager's NOT_SUPPORTED method is running; call the NESTED method outside it");
    }
    if (parent == null || !isNested) {
      beginRoot((Method) method, definition);
      return;
    }
    if (!sessions.allowChild()) {
      throw new NestedTransactionNotSupportedException(SpringChild.REFUSAL);
    }
    setIsolationOfChild(definition);
    ((Method) method).child = parent.beginNested(withoutPackage(definition.getName()));
  }

  protected void setIsolationOfChild(TransactionDefinition definition) {
    setIsolation(definition);
  }

  private void setIsolation(TransactionDefinition definition) {
    if (definition.getIsolationLevel() != TransactionDefinition.ISOLATION_DEFAULT) {
      transactions.getTransaction().setIsolation(definition.getIsolationLevel());
    }
  }

  private void beginRoot(Method method, TransactionDefinition definition) {
    JtaRoots.beginForManager(() -> super.doBegin(method, definition));
    // A listener that runs after a commit still has the sessions of that transaction.
    method.resumeOuter = sessions.suspend();
    try {
      transactions.getTransaction().allowImplicitCommits();
      setIsolation(definition);
      setUpRoot(method, definition);
    } catch (RuntimeException | Error e) {
      transactions.rollback();
      doCleanupAfterCompletion(method);
      throw e;
    }
  }

  /** The method has just begun the thread's transaction. */
  protected void setUpRoot(Method method, TransactionDefinition definition) {
    // Spring resets it only at the end, so REQUIRES_NEW would inherit this transaction's timeout.
    if (determineTimeout(definition) > 0) {
      try {
        transactions.setTransactionTimeout(0);
      } catch (SystemException e) {
        throw new CannotCreateTransactionException("the thread's timeout cannot be reset", e);
      }
    }
    if (definition.isReadOnly()) {
      transactions.getTransaction().setReadOnly();
    } else {
      JtaRoots.noteCurrent(transactions);
    }
  }

  @Override
  protected void doCleanupAfterCompletion(Object method) {
    super.doCleanupAfterCompletion(method);
    if (((Method) method).isRoot()) {
      ((Method) method).resumeOuter.run();
    }
  }

  private record Suspended(Object transaction, Runnable resumeSessions, Runnable resumeOlder) {}

  @Override
  protected Object doSuspend(Object method) {
    Runnable resumeSessions = sessions.suspend();
    Runnable resumeOlder = JtaRoots.suspendOlder(transactions);
    return new Suspended(super.doSuspend(method), resumeSessions, resumeOlder);
  }

  @Override
  protected void doResume(Object method, Object suspended) {
    ((Suspended) suspended).resumeOlder.run();
    ((Suspended) suspended).resumeSessions.run();
    super.doResume(method, ((Suspended) suspended).transaction);
  }

  /** The tree has room for only 64 bytes of a name, and those at its end say most. */
  private static String withoutPackage(String name) {
    return name == null
        ? null
        : name.substring(name.lastIndexOf('.', name.lastIndexOf('.') - 1) + 1);
  }

  protected void commitRoot(DefaultTransactionStatus status) {
    String failedMethod = JoinedMethod.failedIn(transactions);
    try {
      super.doCommit(status);
    } catch (UnexpectedRollbackException e) {
      throw CommitErrors.explain(e, failedMethod, translators);
    }
  }

  protected void rollBackRoot(DefaultTransactionStatus status) {
    super.doRollback(status);
  }

  @Override
  protected void doCommit(DefaultTransactionStatus status) {
    if (childOf(status) == null) {
      CovenantTransaction transaction = transactions.getTransaction();
      commitRoot(status);
      if (status.isNewSynchronization()) {
        Callbacks.runAllAfterCommit(transaction);
      }
      return;
    }
    try {
      childOf(status).commit();
    } catch (AbortedException e) {
      throw new UnexpectedRollbackException("the nested transaction was rolled back", e);
    }
  }

  private static void leave(DefaultTransactionStatus status, boolean commits) {
    JoinedMethod joined = status.hasTransaction() ? methodOf(status).joined : null;
    if (joined != null) {
      joined.leave(commits && (joined.isMarked() || !status.isRollbackOnly()));
    }
    Method.End end = status.hasTransaction() ? methodOf(status).end : null;
    if (end != null) {
      methodOf(status).end = null;
      end.run(commits && !status.isRollbackOnly());
    }
    if (RunScope.current() != null) {
      RunScope.current().leave(status, commits);
    }
  }

  @Override
  protected void doSetRollbackOnly(DefaultTransactionStatus status) {
    leave(status, false);
    if (methodOf(status).joined == null
        && (isGlobalRollbackOnParticipationFailure() || status.isLocalRollbackOnly())) {
      markForRollback(status);
    }
  }

  protected void markForRollback(DefaultTransactionStatus status) {
    super.doSetRollbackOnly(status);
  }

  @Override
  protected void doRollback(DefaultTransactionStatus status) {
    leave(status, false);
    if (childOf(status) != null) {
      childOf(status).close();
    } else {
      rollBackRoot(status);
    }
  }

  @Override
  protected void prepareSynchronization(
      DefaultTransactionStatus status, TransactionDefinition definition) {
    RunScope run = RunScope.current();
    boolean isOutermostInRun = run != null && !run.hasMethod();
    // This comes first, so that a refusal leaves nothing on the thread.
    if (transactions.getTransaction() != null
        && (isOutermostJoined(status) || (isOutermostInRun && childOf(status) == null))) {
      setIsolation(definition);
    }
    beginCallbacks(status, definition);
    if (!status.hasTransaction()) {
      return;
    }
    Method method = methodOf(status);
    if (!method.isRoot()) {
      join(status, definition, isOutermostInRun || status.isNewSynchronization());
    }
    if (method.joined != null && method.joined.hasOwnSessions()) {
      return;
    }
    // Without that setting, Spring would not tell this class that the method has failed.
    if (isOutermostInRun && isGlobalRollbackOnParticipationFailure()) {
      run.enter(status, definition);
    } else if (status.isNewSynchronization()) {
      TransactionSynchronizationManager.registerSynchronization(
          new RawPools(transactions.getTransaction()));
      // An EntityManager would never flush again if it joined in a read-only method.
      boolean isReadOnly = TransactionSynchronizationManager.isCurrentTransactionReadOnly();
      TransactionSynchronizationManager.setCurrentTransactionReadOnly(
          isReadOnly && method.isRoot());
      joinOpenSessions();
      TransactionSynchronizationManager.setCurrentTransactionReadOnly(isReadOnly);
    }
  }

  protected void beginCallbacks(DefaultTransactionStatus status, TransactionDefinition definition) {
    super.prepareSynchronization(status, definition);
  }

  /** Null if a method that joins the thread's transaction just goes on with its caller's work. */
  protected JoinedMethod joinedMethodFor(Method method, TransactionDefinition definition) {
    return null;
  }

  /** Begins such a method. The result may be null. */
  protected Method.End endOf(TransactionDefinition definition) {
    return null;
  }

  private void join(
      DefaultTransactionStatus status, TransactionDefinition definition, boolean isOutermost) {
    Method method = methodOf(status);
    method.joined = joinedMethodFor(method, definition);
    if (method.joined == null) {
      method.end = endOf(definition);
      return;
    }
    try {
      method.joined.enter(isOutermost);
    } catch (RuntimeException | Error e) {
      if (status.isNewSynchronization()) {
        TransactionSynchronizationManager.clear();
      }
      if (method.child != null) {
        method.child.close();
      }
      throw e;
    }
  }

  /** Whether this is the outermost method in a transaction that Spring did not begin. */
  private static boolean isOutermostJoined(DefaultTransactionStatus status) {
    return status.hasTransaction() && !status.isNewTransaction() && status.isNewSynchronization();
  }

  /**
   * In a transaction that Spring did not begin, each outermost {@code @Transactional} method has
   * its own EntityManager. Without this flush the next one would not see its changes.
   */
  @Override
  protected void prepareForCommit(DefaultTransactionStatus status) {
    if (status.isNewSynchronization()) {
      sessions.joinUnprepared(transactions);
    }
    leave(status, true);
    boolean isOutermostChild = childOf(status) != null && status.isNewSynchronization();
    if (!isOutermostJoined(status) && !isOutermostChild) {
      return;
    }
    if (!status.isReadOnly() && !status.isRollbackOnly()) {
      status.flush();
    }
    JtaRoots.methodEnds(transactions, Set.of());
    TransactionSynchronizationManager.registerSynchronization(
        new DeferredCallbacks(transactions, isOutermostChild));
  }
}
