package covenant.spring.local;

import covenant.jta.CovenantTransaction;
import covenant.jta.CovenantTransactionManager;
import covenant.jta.internal.hooks.ConnectionHook;
import covenant.jta.internal.hooks.ConnectionHook.Owner;
import covenant.spring.core.RawPools;
import covenant.spring.core.Routes;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Map;
import java.util.function.Predicate;
import javax.sql.DataSource;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Tells the connections which calls come from Spring's managers, and not from the application. */
record LocalCalls(CovenantTransactionManager transactions) implements ConnectionHook {
  /** What a commit or a rollback means while a manager ends its transaction. */
  interface Ending {
    boolean end(Predicate<Connection> isIt, boolean commits) throws SQLException;
  }

  private static final ThreadLocal<Owner> BEGINNING = new ThreadLocal<>();
  private static final ThreadLocal<Ending> ENDING = new ThreadLocal<>();

  private static final ThreadLocal<Long> CHANGES = ThreadLocal.withInitial(() -> 0L);

  /** It grows with each change that this thread makes in a transaction. */
  static long changes() {
    return CHANGES.get();
  }

  @Override
  public void changed() {
    CHANGES.set(CHANGES.get() + 1);
  }

  @Override
  public void beforeStatement(Owner owner, Predicate<Connection> isIt) {
    if (transactions.getResource(OwedFlushes.class) instanceof OwedFlushes owed
        && (owner == Owner.APPLICATION
            || isBound(isIt)
            || Part.all().anyMatch(part -> holds(part.holder, isIt)))) {
      owed.pay();
    }
  }

  static void begin(Owner owner, Runnable step) {
    with(BEGINNING, owner, step);
  }

  static boolean isBeginning() {
    return BEGINNING.get() != null;
  }

  static void end(Ending ending, Runnable step) {
    with(ENDING, ending, step);
  }

  /** A joined method's commit or rollback only ends its sessions. The root ends the branches. */
  static void endJoined(Runnable step) {
    end((isIt, commits) -> true, step);
  }

  private static <T> void with(ThreadLocal<T> place, T value, Runnable step) {
    T before = place.get();
    place.set(value);
    try {
      step.run();
    } finally {
      place.set(before);
    }
  }

  @Override
  public Owner beginning() {
    Owner owner = BEGINNING.get();
    return owner == null ? Owner.APPLICATION : owner;
  }

  @Override
  public boolean isBound(Predicate<Connection> isIt) {
    return Map.copyOf(TransactionSynchronizationManager.getResourceMap()).entrySet().stream()
        .filter(bound -> Part.all().noneMatch(part -> part.holder == bound.getValue()))
        .anyMatch(bound -> holds(bound.getValue(), isIt) && !RawPools.hasBegun(bound.getKey()));
  }

  @Override
  public boolean isSuspended(DataSource source) {
    return OtherManagers.haveSuspended(part -> Routes.leadsTo(part.manager.source(), source));
  }

  @Override
  public boolean isTaken(Predicate<Connection> isIt, boolean makesStatement) {
    return OtherManagers.haveTaken(isIt, makesStatement);
  }

  @Override
  public Owner ownerOf(Predicate<Connection> isIt) {
    LocalSessions.ALL.joinUnprepared(transactions);
    return isBound(isIt)
        ? Owner.GUEST
        : Part.all()
            .filter(part -> holds(part.holder, isIt))
            .map(part -> part.isRoot ? Owner.ROOT : Owner.GUEST)
            .findFirst()
            .orElse(Owner.APPLICATION);
  }

  @Override
  public CovenantTransaction suspendedFor(Predicate<Connection> isIt) {
    return Part.all()
        .filter(part -> part.isActive() && holds(part.holder, isIt))
        .map(part -> part.transaction)
        .findFirst()
        .orElse(null);
  }

  static boolean holds(Object held, Predicate<Connection> isIt) {
    return held instanceof ConnectionHolder holder
        && holder.getConnectionHandle() != null
        && isIt.test(holder.getConnection());
  }

  @Override
  public boolean end(Predicate<Connection> isIt, boolean commits) throws SQLException {
    Ending ending = ENDING.get();
    return ending != null && ending.end(isIt, commits);
  }
}
