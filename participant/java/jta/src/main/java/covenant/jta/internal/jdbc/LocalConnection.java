package covenant.jta.internal.jdbc;

import covenant.jta.AbortedException;
import covenant.jta.internal.hooks.ConnectionHook;
import covenant.jta.internal.hooks.ConnectionHook.Owner;
import covenant.jta.internal.settings.Seat;
import covenant.jta.internal.settings.SettingCalls;
import covenant.jta.internal.support.Proxies;
import covenant.jta.internal.transaction.Level;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Set;

/**
 * A connection of an application that was written for JDBC's local transactions. It finds out whose
 * transaction the calls of setAutoCommit, commit and rollback mean, and leaves the rest to a {@link
 * Guard}. Inside a transaction it takes a session only when it knows which one it needs.
 */
final class LocalConnection implements InvocationHandler {
  private static final Set<String> WORK =
      Set.of("createStatement", "prepareStatement", "prepareCall", "setSavepoint");

  /** What a manager sets for the time of its transaction. */
  private static final Set<String> MODES =
      Set.of("setAutoCommit", "setReadOnly", "setTransactionIsolation");

  private record Setting(Method method, Object[] arguments) {}

  private final Source source;
  private final ConnectionHook hook;
  private final Seat seat = new Seat();
  private final Connection proxy =
      (Connection)
          Proxy.newProxyInstance(
              Guard.class.getClassLoader(), new Class<?>[] {Connection.class}, this);

  /** The setters that were called. They are repeated on each session that this connection takes. */
  private final Map<String, Setting> settings = new LinkedHashMap<>();

  private Owner owner = Owner.APPLICATION;

  /** The handle and its guard are both null while there is no session. */
  private volatile Handle handle;

  private volatile Guard guarded;
  private volatile boolean isClosed;

  /** The transaction in which this connection last made a statement. */
  private Level workedFor;

  /** The transaction in which somebody set auto-commit before any statement. */
  private Level begunIn;

  /** The last transaction whose managers were found not to own this connection. */
  private Level apartFrom;

  /** Gets the calls while a manager that knows nothing of Covenant uses this one. Else null. */
  private LocalConnection substitute;

  /** The substitute has work that it has neither committed nor rolled back, so it stays open. */
  private boolean isSubstituteBusy;

  private boolean hasLeft;

  private LocalConnection(Source source, ConnectionHook hook) {
    this.source = source;
    this.hook = hook;
  }

  static Connection open(Source source, ConnectionHook hook) throws SQLException {
    LocalConnection connection = new LocalConnection(source, hook);
    Level current = source.threads.current();
    if (current == null || hook.beginning() == Owner.ROOT) {
      connection.take(source.own(connection.seat));
    } else if (hook.isSuspended(source.face)) {
      connection.leave(current);
    } else if (hook.beginning() == Owner.GUEST && source.hooks.runsAtCheckout()) {
      // The DataSource might choose another tenant by the time of the first statement.
      connection.belongTo(Owner.GUEST);
      connection.takeFor(current);
    }
    return connection.proxy;
  }

  @Override
  public Object invoke(Object self, Method method, Object[] arguments) throws Throwable {
    String name = method.getName();
    if (method.getDeclaringClass() == Object.class) {
      return switch (name) {
        case "equals" -> self == arguments[0];
        case "hashCode" -> System.identityHashCode(self);
        default -> "a connection to " + source.name();
      };
    }
    Object answer = source.answer(name, arguments, seat);
    if (answer != null) {
      return answer;
    }
    try {
      return switch (name) {
        case "close" -> close();
        case "isClosed" -> isClosed || (hasOwnSession() && ((Connection) guarded.proxy).isClosed());
        case "abort" -> guarded == null ? close() : guarded.call(method, arguments);
        default -> isClosed ? afterClose(name) : dispatch(method, arguments);
      };
    } catch (AbortedException e) {
      throw e.forJdbc();
    }
  }

  private Object afterClose(String name) throws SQLException {
    if (name.equals("isValid")) {
      return false;
    }
    throw new SQLException("the connection to " + source.name() + " is closed", "08003");
  }

  private Object dispatch(Method method, Object[] arguments) throws Throwable {
    String name = method.getName();
    Level current = source.threads.current();
    Owner beginning = current == null ? Owner.APPLICATION : hook.beginning();
    belongTo(beginning);
    if (handle != null
        && handle.isLeftOver()
        && (owner != Owner.APPLICATION || !handle.hasWritten)) {
      // A mapper keeps its connection after the commit, to load more.
      drop();
    }
    if (name.equals("unwrap") || name.equals("isWrapperFor")) {
      Class<?> type = (Class<?>) arguments[0];
      if (type.isInstance(proxy)) {
        return name.equals("isWrapperFor") ? Boolean.TRUE : proxy;
      }
      if (type == ConnectionHook.class) {
        return Boolean.FALSE;
      }
    }
    // Before its first statement, a lazy proxy may be setting it up, and could not be asked.
    boolean isInUse = owner != Owner.APPLICATION || substitute != null || WORK.contains(name);
    boolean makesStatement = WORK.contains(name) && !name.equals("setSavepoint");
    // Another session would lack a schema that a statement has chosen.
    if (current != null
        && isInUse
        && !seat.hasSchemaBySql
        && hook.isTaken(seat::isBehind, makesStatement)) {
      boolean ends = name.equals("commit") || (name.equals("rollback") && arguments == null);
      isSubstituteBusy = !ends && (isSubstituteBusy || WORK.contains(name));
      return substitute(current).invoke(null, method, arguments);
    }
    if (!isSubstituteBusy) {
      closeSubstitute();
    }
    if (name.equals("commit") || (name.equals("rollback") && arguments == null)) {
      // A listener of the mapper may run a transaction of its own after the commit.
      boolean mayHaveJoined =
          current != null
              || owner != Owner.APPLICATION
              || workedFor != null
              || (handle != null && !hasOwnSession());
      if (mayHaveJoined && !isApart() && hook.end(seat::isBehind, name.equals("commit"))) {
        belongTo(owner == Owner.APPLICATION ? Owner.GUEST : owner);
        return null;
      }
      if (current == null && owner == Owner.GUEST && (handle == null || handle.isIdle())) {
        // The transaction has ended the joined manager's work already.
        return null;
      }
    }
    if (beginning == Owner.ROOT && (handle == null || hasOwnSession() && handle.tie == null)) {
      return setUp(current, method, arguments);
    }
    if (name.startsWith("set") && !WORK.contains(name)) {
      return set(current, method, arguments);
    }
    return use(current, method, arguments);
  }

  /** Opens a separate session for the other manager, whose commit must not end the branch. */
  private LocalConnection substitute(Level current) throws SQLException {
    if (substitute == null) {
      LocalConnection other = new LocalConnection(source, hook);
      other.settings.putAll(settings);
      other.settings.keySet().removeAll(MODES);
      other.leave(current);
      substitute = other;
      other.proxy.setAutoCommit(false);
    }
    return substitute;
  }

  /** Works as if the thread had no transaction. */
  private void leave(Level current) throws SQLException {
    apartFrom = current;
    hasLeft = true;
    takeApart();
  }

  private void closeSubstitute() throws SQLException {
    LocalConnection other = substitute;
    substitute = null;
    if (other != null) {
      other.close();
    }
  }

  /** The root's session is set up as without a transaction, and joins once auto-commit is off. */
  private Object setUp(Level current, Method method, Object[] arguments) throws Throwable {
    if (handle == null) {
      takeApart();
    }
    String name = method.getName();
    handle.isApart = true;
    try {
      if (WORK.contains(name) && !handle.own.getAutoCommit()) {
        handle.lead(current);
      }
      Object result = guarded.call(method, arguments);
      if (name.endsWith("AutoCommit") && !handle.own.getAutoCommit()) {
        handle.lead(current);
      }
      return result;
    } finally {
      handle.isApart = false;
    }
  }

  private Object set(Level current, Method method, Object[] arguments) throws Throwable {
    String name = method.getName();
    boolean isInTransaction = current != null && !isApart();
    boolean sends = guarded != null;
    if (isInTransaction && name.equals("setAutoCommit") && !current.equals(workedFor)) {
      begunIn = current;
      sends = false;
    }
    if (isInTransaction && owner == Owner.GUEST && MODES.contains(name)) {
      // The branch outlives the joined manager's method, and the next method may write.
      boolean begins = hook.beginning() == Owner.GUEST;
      sends &= name.equals("setTransactionIsolation") && begins;
    }
    if (sends) {
      guarded.call(method, arguments);
    }
    seat.hasSchemaBySql &= sends || !SettingCalls.needsSchema(name);
    String key = arguments.length == 2 && arguments[0] instanceof String one ? name + one : name;
    settings.put(key, new Setting(method, arguments));
    return null;
  }

  private Object use(Level current, Method method, Object[] arguments) throws Throwable {
    String name = method.getName();
    if (guarded == null && name.endsWith("Warnings")) {
      return null;
    }
    if (WORK.contains(name)) {
      findLateOwner(current);
    }
    if (current != null && !isApart()) {
      if (name.equals("getAutoCommit") && !current.equals(workedFor)) {
        return getAutoCommit(current);
      }
      boolean isSetUp =
          current.equals(begunIn) || (guarded == null && settings.containsKey("setReadOnly"));
      if (owner == Owner.APPLICATION && isSetUp && !name.endsWith("Warnings")) {
        findOwner(current);
      }
      workedFor = WORK.contains(name) ? current : workedFor;
      if (WORK.contains(name) && !isApart()) {
        hook.beforeStatement(owner, seat::isBehind);
      }
    }
    if (guarded == null) {
      takeFor(current);
    }
    boolean asksSession = owner == Owner.ROOT && hasOwnSession() && name.equals("isReadOnly");
    return asksSession
        ? Proxies.forward(handle.own, method, arguments)
        : guarded.call(method, arguments);
  }

  /**
   * Code that wants a transaction of its own turns auto-commit off only if it is on. So a new
   * connection says that it is, unless the framework has handed it out.
   */
  private boolean getAutoCommit(Level current) throws SQLException {
    if (current.equals(begunIn)) {
      return (Boolean) settings.get("setAutoCommit").arguments[0];
    }
    if (hook.beginning() != Owner.GUEST
        && (owner != Owner.APPLICATION || hook.isBound(seat::isBehind))) {
      return false;
    }
    return !hasOwnSession() || (handle.tie == null && handle.own.getAutoCommit());
  }

  /** Asks the hook who owns the connection. A lazy proxy's late settings may be a manager's. */
  private void findOwner(Level current) throws Throwable {
    boolean hasBegun = current.equals(begunIn);
    begunIn = null;
    belongTo(hook.ownerOf(seat::isBehind));
    if (owner == Owner.APPLICATION && hasBegun && !(hasOwnSession() && handle.tie != null)) {
      if (hasOwnSession()) {
        handle.isApart = true;
        repeat(settings.get("setAutoCommit"));
      } else {
        drop();
        takeApart();
      }
    } else if (owner == Owner.ROOT && handle == null && !current.core.has(source)) {
      takeApart();
      handle.lead(current);
    }
  }

  /** A lazy manager may first use its connection while its transaction is suspended. */
  private void findLateOwner(Level current) throws SQLException {
    if (current != null) {
      if (isApart() && !current.equals(apartFrom)) {
        apartFrom = current;
        belongTo(hook.ownerOf(seat::isBehind));
      }
    } else if (handle == null || (handle.tie == null && !handle.own.getAutoCommit())) {
      Level suspended = source.threads.levelOf(hook.suspendedFor(seat::isBehind));
      if (suspended != null) {
        belongTo(Owner.GUEST);
        drop();
        take(source.within(suspended, seat, null));
      }
    }
  }

  private void takeFor(Level current) throws SQLException {
    take(current == null ? source.own(seat) : source.within(current, seat, null));
  }

  private void takeApart() throws SQLException {
    Handle own = source.own(seat);
    own.isApart = true;
    take(own);
  }

  private void take(Handle session) throws SQLException {
    handle = session;
    guarded = Guard.of(session, proxy);
    session.isFrameworks = owner != Owner.APPLICATION;
    try {
      for (Setting setting : settings.values()) {
        String name = setting.method.getName();
        if (seat.hasSchemaBySql && SettingCalls.needsSchema(name)) {
          continue;
        }
        boolean isHint = name.equals("setReadOnly") && owner != Owner.APPLICATION;
        if (session.own != null || !(isHint || name.equals("setAutoCommit"))) {
          repeat(setting);
        }
      }
    } catch (SQLException | RuntimeException e) {
      drop();
      throw e;
    }
  }

  private void repeat(Setting setting) throws SQLException {
    try {
      guarded.call(setting.method, setting.arguments);
    } catch (SQLException | RuntimeException | Error e) {
      throw e;
    } catch (Throwable e) {
      throw new SQLException(e);
    }
  }

  private void drop() throws SQLException {
    Handle old = handle;
    guarded = null;
    handle = null;
    if (old != null) {
      old.close();
    }
  }

  private Object close() throws SQLException {
    Level current = source.threads.current();
    boolean losesWork =
        !isClosed && !hasLeft && current != null && isApart() && handle.hasUncommittedWrites();
    closeSubstitute();
    isClosed = true;
    seat.isClosed = true;
    if (handle != null) {
      handle.close();
    }
    if (losesWork) {
      String why =
          "the application began a transaction of its own on a connection to %s, and closed that"
              + " without a commit or a rollback; call one of them, or do not set auto-commit";
      throw current.core.state.fail("CANNOT_JOIN", why.formatted(source.name()));
    }
    return null;
  }

  private void belongTo(Owner next) {
    if (next == Owner.APPLICATION) {
      return;
    }
    owner = next;
    if (handle != null) {
      handle.isApart = false;
      handle.isFrameworks = true;
    }
  }

  private boolean hasOwnSession() {
    return handle != null && handle.own != null;
  }

  private boolean isApart() {
    return handle != null && handle.isApart;
  }
}
