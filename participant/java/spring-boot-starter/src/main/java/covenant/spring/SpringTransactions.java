package covenant.spring;

import covenant.jta.AbortedException;
import covenant.jta.CovenantTransaction;
import covenant.jta.CovenantTransactionManager;
import covenant.jta.Nested;
import covenant.jta.ThreadHook;
import jakarta.transaction.NotSupportedException;
import jakarta.transaction.Synchronization;
import jakarta.transaction.SystemException;
import jakarta.transaction.UserTransaction;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.dao.DataAccessException;
import org.springframework.dao.support.PersistenceExceptionTranslator;
import org.springframework.jdbc.support.SQLExceptionSubclassTranslator;
import org.springframework.transaction.NestedTransactionNotSupportedException;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.jta.JtaTransactionObject;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/**
 * Spring's JTA adapter, with what JTA 2.0 lacks: isolation levels, read-only mode and nesting. For
 * one of the application's own managers, it lets that one open and close the sessions.
 */
final class SpringTransactions extends JtaTransactionManager {
  private static final long serialVersionUID = 1;

  static final boolean HAS_JPA = ClassUtils.isPresent(CovenantAutoConfiguration.JPA, null);

  /** Null unless this stands for one of the application's managers. */
  final transient LocalManager local;

  private final transient CovenantTransactionManager transactions;

  /** Where the translators for the errors of a commit are, or null to translate none. */
  private transient ListableBeanFactory translators;

  SpringTransactions(CovenantTransactionManager transactions) {
    this(transactions, null);
  }

  SpringTransactions(CovenantTransactionManager transactions, LocalManager local) {
    super(transactions, transactions);
    this.local = local;
    this.transactions = transactions;
    setTransactionSynchronizationRegistry(transactions);
    setAllowCustomIsolationLevels(true);
    setTransactionSynchronization(SYNCHRONIZATION_ON_ACTUAL_TRANSACTION);
    transactions.setNestingHook(SpringChild::begin);
    transactions.setThreadHook(
        new Threads(local == null ? this : new SpringTransactions(transactions)));
  }

  /**
   * As with JpaTransactionManager, a commit that fails throws a DataAccessException, and a method
   * without a transaction keeps its EntityManager.
   */
  void behaveLikeLocalManagers(ListableBeanFactory beans) {
    translators = beans;
    setTransactionSynchronization(SYNCHRONIZATION_ALWAYS);
  }

  static void joinOpenSessions() {
    if (HAS_JPA) {
      EntityFactories.joinOpenManagers();
    }
  }

  static void joinUnpreparedSessions(CovenantTransactionManager transactions) {
    if (HAS_JPA) {
      JoinedEntities.joinUnprepared(transactions);
    }
  }

  private boolean isDriving() {
    return local != null && local.isDriven();
  }

  /** Keeps Spring's view of a thread right while Covenant changes that thread's transaction. */
  private record Threads(SpringTransactions spring) implements ThreadHook {
    @Override
    public Synchronization begin() {
      return RunScope.begin(spring.transactions);
    }

    @Override
    public Runnable suspend() {
      return RunScope.current() == null && Part.list().isEmpty()
          ? () -> {}
          : Callbacks.suspendAll();
    }

    @Override
    public Runnable visit() {
      // An executor may run the block in a thread that has a transaction.
      Runnable resume = Callbacks.suspendAll();
      TransactionStatus guest = spring.getTransaction(null);
      return () -> {
        try {
          spring.commit(guest);
        } finally {
          resume.run();
        }
      };
    }
  }

  @Override
  protected JtaTransactionObject doGetJtaTransaction(UserTransaction transaction) {
    return isDriving() ? new Method.WithSavepoints(transaction, local) : new Method(transaction);
  }

  private static Method methodOf(DefaultTransactionStatus status) {
    return (Method) status.getTransaction();
  }

  private static Nested childOf(DefaultTransactionStatus status) {
    return status.hasTransaction() ? methodOf(status).child : null;
  }

  @Override
  protected boolean isExistingTransaction(Object method) {
    return super.isExistingTransaction(method) || (isDriving() && Part.of(local) != null);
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
    if (!Part.all().allMatch(Part::allowsChild)) {
      throw new NestedTransactionNotSupportedException(SpringChild.REFUSAL);
    }
    if (definition.getIsolationLevel() != TransactionDefinition.ISOLATION_DEFAULT
        && !(isDriving() && Part.of(local) != null)) {
      parent.setIsolation(definition.getIsolationLevel());
    }
    ((Method) method).child = parent.beginNested(withoutPackage(definition.getName()));
  }

  private void beginRoot(Method method, TransactionDefinition definition) {
    super.doBegin(method, definition);
    // A listener that runs after a commit still has the sessions of that transaction.
    method.resumeOuter = Part.suspendAll();
    if (local == null) {
      return;
    }
    CovenantTransaction transaction = transactions.getTransaction();
    method.part = new Part(local, definition, transaction, true);
    try {
      if (local.isDriven()) {
        method.part.begin();
      }
    } catch (RuntimeException | Error e) {
      transactions.rollback();
      doCleanupAfterCompletion(method);
      throw e;
    }
  }

  @Override
  protected void doCleanupAfterCompletion(Object object) {
    super.doCleanupAfterCompletion(object);
    Method method = (Method) object;
    if (method.resumeOuter != null) {
      try {
        if (method.part != null) {
          method.part.close();
        }
      } finally {
        method.resumeOuter.run();
      }
    }
  }

  private record Suspended(Object transaction, Runnable resumeParts) {}

  /**
   * The writing sessions of other managers go on working for their transaction, until a new one
   * begins.
   */
  @Override
  protected Object doSuspend(Object method) {
    Runnable resumeParts =
        Part.suspend(
            part ->
                !isDriving()
                    || !part.isBound()
                    || part.definition.isReadOnly()
                    || part.manager.source() == local.source());
    List<Part> staying = Part.list();
    // The thread hook would take them for those of an application that suspends by itself.
    Part.setAll(List.of());
    Object transaction = super.doSuspend(method);
    Part.setAll(staying);
    return new Suspended(transaction, resumeParts);
  }

  @Override
  protected void doResume(Object method, Object suspended) {
    ((Suspended) suspended).resumeParts.run();
    super.doResume(method, ((Suspended) suspended).transaction);
  }

  /** The tree has room for only 64 bytes of a name, and those at its end say most. */
  private static String withoutPackage(String name) {
    return name == null
        ? null
        : name.substring(name.lastIndexOf('.', name.lastIndexOf('.') - 1) + 1);
  }

  /** A JDBC manager does not call beforeCommit in a transaction that is marked for rollback. */
  @Override
  protected boolean shouldCommitOnGlobalRollbackOnly() {
    List<Part> parts = Part.list();
    Part part = parts.isEmpty() ? null : parts.get(0);
    return part == null
        || !part.isRoot
        || !part.isRollbackOnly()
        || (Boolean) part.manager.step("shouldCommitOnGlobalRollbackOnly");
  }

  private RootEnd endOf(DefaultTransactionStatus status) {
    return new RootEnd(
        methodOf(status).part, () -> commitAll(status), () -> super.doRollback(status));
  }

  private void commitAll(DefaultTransactionStatus status) {
    String failedGuest = Guest.failureIn(transactions);
    try {
      super.doCommit(status);
    } catch (UnexpectedRollbackException e) {
      throw Objects.requireNonNullElse(
          translate(e),
          failedGuest == null ? e : new UnexpectedRollbackException(failedGuest, e.getCause()));
    }
  }

  @Override
  protected void doCommit(DefaultTransactionStatus status) {
    if (childOf(status) == null) {
      if (isDriving()) {
        endOf(status).commit();
      } else {
        commitAll(status);
      }
      if (status.isNewSynchronization()) {
        Callbacks.shieldCommit();
      }
      return;
    }
    try {
      childOf(status).commit();
    } catch (AbortedException e) {
      throw new UnexpectedRollbackException("the nested transaction was rolled back", e);
    }
  }

  private DataAccessException translate(UnexpectedRollbackException error) {
    AbortedException aborted = RootEnd.abortIn(error);
    if (translators == null || aborted == null) {
      return null;
    }
    SQLException refusal = RootEnd.refusalIn(error);
    if (refusal != null) {
      return new SQLExceptionSubclassTranslator().translate("commit", null, refusal);
    }
    if (!(aborted.getCause() instanceof RuntimeException cause)) {
      return null;
    }
    return translators
        .getBeansOfType(PersistenceExceptionTranslator.class, false, false)
        .values()
        .stream()
        .map(translator -> translator.translateExceptionIfPossible(cause))
        .filter(Objects::nonNull)
        .findFirst()
        .orElse(null);
  }

  private static void leave(DefaultTransactionStatus status, boolean commits) {
    Guest guest = status.hasTransaction() ? methodOf(status).guest : null;
    if (guest != null) {
      guest.leave(commits && (guest.part().isRollbackOnly() || !status.isRollbackOnly()));
    }
    if (RunScope.current() != null) {
      RunScope.current().leave(status, commits);
    }
  }

  @Override
  protected void doSetRollbackOnly(DefaultTransactionStatus status) {
    leave(status, false);
    Method method = methodOf(status);
    if (method.guest != null
        || !(isGlobalRollbackOnParticipationFailure() || status.isLocalRollbackOnly())) {
      return;
    }
    // The manager's own mark ends at a rollback to a savepoint. In a child, only that is marked.
    CovenantTransaction current = transactions.getTransaction();
    if (method.part != null
        && method.part.isBound()
        && (current == null || current == method.part.transaction)) {
      method.part.run("doSetRollbackOnly");
    } else {
      super.doSetRollbackOnly(status);
    }
  }

  @Override
  protected void doRollback(DefaultTransactionStatus status) {
    leave(status, false);
    if (childOf(status) != null) {
      childOf(status).close();
    } else if (isDriving()) {
      endOf(status).rollBack();
    } else {
      super.doRollback(status);
    }
  }

  /** The application's manager enforces the timeout in its own way. */
  @Override
  protected void applyTimeout(JtaTransactionObject object, int timeout) throws SystemException {
    if (!isDriving()) {
      super.applyTimeout(object, timeout);
    }
  }

  @Override
  protected void doJtaBegin(JtaTransactionObject object, TransactionDefinition definition)
      throws NotSupportedException, SystemException {
    try {
      super.doJtaBegin(object, definition);
    } finally {
      // Spring resets it only at the end, so REQUIRES_NEW would inherit this transaction's timeout.
      if (determineTimeout(definition) > 0 && !isDriving()) {
        transactions.setTransactionTimeout(0);
      }
    }
    CovenantTransaction transaction = transactions.getTransaction();
    transaction.allowImplicitCommits();
    if (definition.getIsolationLevel() != TransactionDefinition.ISOLATION_DEFAULT) {
      transaction.setIsolation(definition.getIsolationLevel());
    }
    if (definition.isReadOnly() && !isDriving()) {
      transaction.setReadOnly();
    }
    if (determineTimeout(definition) > 0 && isDriving()) {
      transaction.setGlobalTimeout(Duration.ofSeconds(determineTimeout(definition)));
    }
  }

  @Override
  protected void prepareSynchronization(
      DefaultTransactionStatus status, TransactionDefinition definition) {
    RunScope run = RunScope.current();
    boolean isOutermostInRun = run != null && !run.hasMethod();
    // This comes first, so that a refusal leaves nothing on the thread.
    if (transactions.getTransaction() != null
        && (isOutermostGuest(status) || (isOutermostInRun && childOf(status) == null))
        && definition.getIsolationLevel() != TransactionDefinition.ISOLATION_DEFAULT) {
      transactions.getTransaction().setIsolation(definition.getIsolationLevel());
    }
    Method method = status.hasTransaction() ? methodOf(status) : null;
    if (method != null && method.part != null && status.isNewSynchronization()) {
      method.part.prepareSynchronization();
    } else {
      super.prepareSynchronization(status, definition);
    }
    if (method == null) {
      return;
    }
    if (local != null && method.part == null) {
      join(status, definition, isOutermostInRun || status.isNewSynchronization());
    }
    if (method.guest != null && method.guest.hasOwnSessions()) {
      return;
    }
    // Without that setting, Spring would not tell this class that the method has failed.
    if (isOutermostInRun && isGlobalRollbackOnParticipationFailure()) {
      run.enter(status, definition);
    } else if (status.isNewSynchronization()) {
      TransactionSynchronizationManager.registerSynchronization(RawPools.WATCH);
      if (!isDriving()) {
        joinOpenSessions();
      }
    }
  }

  private void join(
      DefaultTransactionStatus status, TransactionDefinition definition, boolean isOutermost) {
    Method method = methodOf(status);
    method.part = Part.of(local);
    if (method.part != null || !(isDriving() || isGlobalRollbackOnParticipationFailure())) {
      return;
    }
    try {
      method.guest = new Guest(transactions, local, definition, isOutermost);
      method.part = method.guest.part();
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
  private static boolean isOutermostGuest(DefaultTransactionStatus status) {
    return status.hasTransaction() && !status.isNewTransaction() && status.isNewSynchronization();
  }

  /**
   * In a transaction that Spring did not begin, each outermost {@code @Transactional} method has
   * its own EntityManager. Without this flush the next one would not see its changes.
   */
  @Override
  protected void prepareForCommit(DefaultTransactionStatus status) {
    if (status.isNewSynchronization()) {
      joinUnpreparedSessions(transactions);
    }
    if (status.hasTransaction() && methodOf(status).resumeOuter != null && isDriving()) {
      methodOf(status).part.run("prepareForCommit");
    }
    leave(status, true);
    boolean isOutermostChild = childOf(status) != null && status.isNewSynchronization();
    if (!isOutermostGuest(status) && !isOutermostChild) {
      return;
    }
    if (!status.isReadOnly() && !status.isRollbackOnly()) {
      status.flush();
    }
    TransactionSynchronizationManager.registerSynchronization(
        new DeferredCallbacks(isOutermostChild ? transactions : null));
  }
}
