package covenant.jta;

import covenant.jta.internal.hooks.ConnectionHook;
import covenant.jta.internal.hooks.NestingHook;
import covenant.jta.internal.hooks.SettingsHook;
import covenant.jta.internal.hooks.ThreadHook;
import covenant.jta.internal.jdbc.Threads;
import covenant.jta.internal.protocol.Limits;
import covenant.jta.internal.settings.Change;
import covenant.jta.internal.transaction.Branch;
import covenant.jta.internal.transaction.Core;
import covenant.jta.internal.transaction.Level;
import covenant.jta.internal.transaction.Scope;
import covenant.jta.internal.transaction.Setup;
import covenant.jta.internal.transaction.Sharing;
import jakarta.transaction.HeuristicMixedException;
import jakarta.transaction.InvalidTransactionException;
import jakarta.transaction.NotSupportedException;
import jakarta.transaction.RollbackException;
import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import jakarta.transaction.SystemException;
import jakarta.transaction.Transaction;
import jakarta.transaction.TransactionManager;
import jakarta.transaction.TransactionSynchronizationRegistry;
import jakarta.transaction.UserTransaction;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.function.Consumer;
import java.util.function.Predicate;
import java.util.function.Supplier;
import javax.sql.DataSource;

/**
 * The three interfaces of Jakarta Transactions. It ties transactions to threads, and keeps no log.
 */
public final class CovenantTransactionManager
    implements TransactionManager, UserTransaction, TransactionSynchronizationRegistry {
  private static final List<String> MAPPERS = List.of("org.hibernate.", "org.eclipse.persistence.");

  private final Setup setup;
  private final ThreadLocal<CovenantTransaction> current = new ThreadLocal<>();
  private volatile Runnable beforeRun = () -> {};
  private volatile NestingHook nestingHook;
  private volatile ThreadHook threadHook;
  volatile ConnectionHook connectionHook;
  private volatile SettingsHook settingsHook = new SettingsHook() {};
  private final ThreadLocal<Integer> timeoutS = ThreadLocal.withInitial(() -> 0);

  final Threads threads =
      new Threads() {
        @Override
        public Level current() {
          return levelOf(getTransaction());
        }

        @Override
        public Level levelOf(Transaction transaction) {
          return transaction == null ? null : ((CovenantTransaction) transaction).level;
        }

        @Override
        public ConnectionHook connectionHook() {
          return connectionHook;
        }

        @Override
        public SettingsHook settingsHook() {
          return settingsHook;
        }
      };

  CovenantTransactionManager(Setup setup) {
    this.setup = setup;
  }

  @Override
  public void begin() throws NotSupportedException {
    CovenantTransaction open = getTransaction();
    // One that another thread has ended stays here until now, so that its SQL fails.
    if (open != null && open.isActive()) {
      throw new NotSupportedException(
          "this thread is in " + open + "; suspend it to begin another one");
    }
    Core core = Core.begin(setup, System.currentTimeMillis(), limits());
    CovenantTransaction transaction = new CovenantTransaction(this, core, false);
    bind(transaction);
    tellFramework(transaction, ThreadHook::begunThroughJta);
  }

  private void tellFramework(CovenantTransaction begun, Consumer<ThreadHook> tell) {
    if (threadHook != null) {
      try {
        tell.accept(threadHook);
      } catch (RuntimeException | Error e) {
        abandon(begun);
        throw e;
      }
    }
  }

  Limits limits() {
    int seconds = timeoutS.get();
    return seconds == 0 ? setup.limits : setup.limits.with(Duration.ofSeconds(seconds), null);
  }

  /** Makes a transaction, or none, the thread's own, and returns the one that it had. */
  CovenantTransaction bind(CovenantTransaction transaction) {
    CovenantTransaction before = current.get();
    current.set(transaction);
    return before;
  }

  void unbind(CovenantTransaction transaction) {
    if (transaction.equals(current.get())) {
      current.set(null);
    }
  }

  /**
   * Sets a check that runs before {@code run} or a joined request begins its transaction. A
   * framework throws from it if it still holds connections that would not take part.
   */
  public void checkBeforeRun(Runnable check) {
    beforeRun = check;
  }

  /**
   * Lets a framework take part in nested transactions. It then answers for its sessions too.
   *
   * @hidden
   */
  public void setNestingHook(NestingHook hook) {
    nestingHook = hook;
  }

  /**
   * Lets a framework know of the transactions that it does not begin itself.
   *
   * @hidden
   */
  public void setThreadHook(ThreadHook hook) {
    threadHook = hook;
  }

  /**
   * Lets a framework's own managers run transactions. Set it before any connection is taken.
   *
   * @hidden
   */
  public void setConnectionHook(ConnectionHook hook) {
    connectionHook = hook;
  }

  /**
   * Lets a framework say how pools set connections up. Set it before any connection is taken.
   *
   * @hidden
   */
  public void setSettingsHook(SettingsHook hook) {
    settingsHook = hook;
  }

  /**
   * Begins work that the application takes for a transaction of its own in some databases, although
   * it is part of the thread's. The result marks its end, where its local settings would end.
   */
  public Runnable beginMethod(Predicate<DataSource> isItsOwn) {
    CovenantTransaction transaction = getTransaction();
    long since = Change.tick();
    forEachSharing(transaction, isItsOwn, Sharing::begin);
    return () -> forEachSharing(transaction, isItsOwn, sharing -> sharing.end(since));
  }

  private static void forEachSharing(
      CovenantTransaction transaction, Predicate<DataSource> isMeant, Consumer<Sharing> step) {
    for (Branch branch : transaction == null ? List.<Branch>of() : transaction.core.branches()) {
      if (isMeant.test(branch.source.face)) {
        branch.use.lock();
        try {
          step.accept(branch.sharing);
        } finally {
          branch.use.unlock();
        }
      }
    }
  }

  Runnable visitInFramework() {
    return threadHook == null ? () -> {} : threadHook.visit();
  }

  NestingHook.Child beginInFramework(Scope parent) {
    if (nestingHook != null) {
      return nestingHook.begin();
    }
    // Such a session writes the parent's changes inside the child, and the child's after its abort.
    if (parent
        .synchronizations
        .withOuter()
        .anyMatch(one -> MAPPERS.stream().anyMatch(one.getClass().getName()::startsWith))) {
      throw new IllegalStateException(
          "the transaction has an EntityManager, whose entities a child's abort cannot undo; begin"
              + " nested transactions before it, or use a call to another service");
    }
    return new NestingHook.Child() {};
  }

  /** Begins a transaction that the library ends. */
  CovenantTransaction beginManaged(Supplier<Core> core) {
    CovenantTransaction open = getTransaction();
    if (open != null && open.isActive()) {
      throw new IllegalStateException(
          "this thread is in " + open + " already; work in it, or suspend it to commit separately");
    }
    beforeRun.run();
    CovenantTransaction transaction = new CovenantTransaction(this, core.get(), true);
    bind(transaction);
    tellFramework(transaction, hook -> transaction.register(hook.begin(), false));
    return transaction;
  }

  /** Rolls back a managed transaction that has not ended, and what its code left on the thread. */
  void abandon(CovenantTransaction managed) {
    CovenantTransaction left = bind(null);
    if (managed.isActive()) {
      managed.lifecycle.abort();
    }
    if (left != null && left.isActive()) {
      left.lifecycle.abort();
    }
  }

  CovenantTransaction required() {
    CovenantTransaction transaction = getTransaction();
    if (transaction == null) {
      throw new IllegalStateException(
          "this thread has no transaction; begin one, for example with @Transactional or"
              + " Covenant.run");
    }
    return transaction;
  }

  /** As {@link CovenantTransaction#commit}. */
  @Override
  public void commit() throws RollbackException, HeuristicMixedException, UnknownOutcomeException {
    CovenantTransaction transaction = required().root;
    try {
      transaction.commit();
    } finally {
      unbindIfEnded(transaction);
    }
  }

  @Override
  public void rollback() {
    CovenantTransaction transaction = required().root;
    try {
      transaction.rollback();
    } finally {
      unbindIfEnded(transaction);
    }
  }

  private void unbindIfEnded(CovenantTransaction transaction) {
    if (!transaction.isActive()) {
      unbind(transaction);
    }
  }

  @Override
  public CovenantTransaction getTransaction() {
    return current.get();
  }

  /** The transaction keeps its connections and its locks, and its time goes on. */
  @Override
  public CovenantTransaction suspend() {
    if (threadHook != null && getTransaction() != null) {
      getTransaction().resumeInFramework = threadHook.suspend();
    }
    CovenantTransaction suspended = bind(null);
    if (suspended != null) {
      suspended.core.suspendedBy = Thread.currentThread();
    }
    return suspended;
  }

  @Override
  public void resume(Transaction suspended) throws InvalidTransactionException {
    if (suspended != null && suspended == getTransaction()) {
      return;
    }
    if (getTransaction() != null) {
      throw new IllegalStateException(
          "this thread is in " + getTransaction() + "; suspend it first");
    }
    if (suspended == null) {
      return;
    }
    if (!(suspended instanceof CovenantTransaction ours)
        || ours.transactions != this
        || !ours.isActive()) {
      throw new InvalidTransactionException(
          suspended + " has ended, or belongs to another transaction manager");
    }
    ours.core.suspendedBy = null;
    bind(ours);
    Runnable resume = ours.resumeInFramework;
    ours.resumeInFramework = null;
    if (resume != null) {
      resume.run();
    }
  }

  /**
   * Applies to this thread's later transactions, and 0 means the default. A global transaction
   * lasts at most 60 s.
   */
  @Override
  public void setTransactionTimeout(int seconds) throws SystemException {
    if (seconds < 0) {
      throw new SystemException(
          "the timeout is " + seconds + " s; give at least 1, or 0 for the default");
    }
    timeoutS.set(seconds);
  }

  @Override
  public int getStatus() {
    CovenantTransaction transaction = getTransaction();
    return transaction == null ? Status.STATUS_NO_TRANSACTION : transaction.getStatus();
  }

  @Override
  public void setRollbackOnly() {
    required().setRollbackOnly();
  }

  @Override
  public boolean getRollbackOnly() {
    return required().getStatus() == Status.STATUS_MARKED_ROLLBACK;
  }

  @Override
  public Object getTransactionKey() {
    return getTransaction();
  }

  @Override
  public int getTransactionStatus() {
    return getStatus();
  }

  @Override
  public void putResource(Object key, Object value) {
    required().scope.resources.put(Objects.requireNonNull(key, "key"), value);
  }

  @Override
  public Object getResource(Object key) {
    return required().scope.resource(Objects.requireNonNull(key, "key"));
  }

  @Override
  public void registerInterposedSynchronization(Synchronization callback) {
    required().register(callback, true);
  }
}
