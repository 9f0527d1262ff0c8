package covenant.jta.internal.jdbc;

import covenant.jta.AbortedException;
import covenant.jta.TransactionAbortedException;
import covenant.jta.internal.settings.Sent;
import covenant.jta.internal.settings.SettingCalls;
import covenant.jta.internal.support.Proxies;
import covenant.jta.internal.text.CallKind;
import covenant.jta.internal.transaction.Level;
import covenant.jta.internal.transaction.Scope;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;

/**
 * Stands between the application and a connection, a statement or a result, and gives each call to
 * the transaction of the thread that makes it.
 */
final class Guard implements InvocationHandler {
  /** The calls of a connection that have nothing to do with a transaction. */
  private static final Set<String> NEUTRAL =
      Set.of("abort", "isClosed", "isValid", "getWarnings", "clearWarnings");

  final Handle handle;
  final Object target;
  final Object proxy;
  final SettingCalls settingCalls;

  /** The scopes that have added the rows that wait in this statement's batch. */
  final List<Scope> batchedIn = new ArrayList<>(0);

  /** The first text in that batch. */
  String firstInBatch;

  /** Whether MySQL or MariaDB would commit at a statement of that batch. */
  boolean batchCommits;

  /** The guard of the JDBC object that made this one. It is null for the connection. */
  private final Guard parent;

  /** The text that was prepared or executed last, or that gave this result. It may be null. */
  private volatile String text;

  /** The connection as the application knows it. */
  private Object front;

  private Guard(Handle handle, Class<?> type, Object target, Guard parent, String text) {
    this.handle = handle;
    this.target = target;
    this.parent = parent;
    this.text = text;
    this.settingCalls = new SettingCalls(target instanceof PreparedStatement ? text : null);
    this.proxy = Proxy.newProxyInstance(Guard.class.getClassLoader(), new Class<?>[] {type}, this);
  }

  /** Guards a connection. Its statements name {@code front} as theirs, unless that is null. */
  static Guard of(Handle handle, Connection front) {
    Connection target = handle.own != null ? handle.own : handle.tie.branch().connection();
    Guard guard = new Guard(handle, Connection.class, target, null, null);
    guard.front = front == null ? guard.proxy : front;
    return guard;
  }

  static Connection connection(Handle handle) {
    return (Connection) of(handle, null).proxy;
  }

  /** Has the effect of calling the method on the proxy. */
  Object call(Method method, Object[] arguments) throws Throwable {
    return invoke(proxy, method, arguments);
  }

  @Override
  public Object invoke(Object self, Method method, Object[] arguments) throws Throwable {
    String name = method.getName();
    if (method.getDeclaringClass() == Object.class) {
      return switch (name) {
        case "equals" -> self == arguments[0];
        case "hashCode" -> System.identityHashCode(self);
        default -> describe();
      };
    }
    Object answer = handle.source.answer(name, arguments, handle.seat);
    if (answer != null) {
      return answer;
    }
    if (isConnection() && name.equals("close")) {
      handle.seat.isClosed = true;
      handle.close();
      return null;
    }
    try {
      if (!needsTransaction(name, arguments)) {
        return dispatch(handle.tie, method, arguments);
      }
      if (handle.own == null) {
        return send(method, arguments);
      }
      handle.sending.lock();
      try {
        return send(method, arguments);
      } finally {
        handle.sending.unlock();
      }
    } catch (AbortedException e) {
      throw e.forJdbc();
    }
  }

  /** Tools log a statement by its toString. A connection's is hidden, as it may have the URL. */
  private String describe() {
    Handle.Tie tie = handle.tie;
    if (tie == null && target instanceof Statement) {
      return target.toString();
    }
    return "a JDBC object in " + handle.source.name() + (tie == null ? "" : " of " + tie.origin());
  }

  /**
   * Whether a call goes to the thread's transaction. Reading a result does not, so that a loop over
   * its rows may run a transaction for each.
   */
  private boolean needsTransaction(String name, Object[] arguments) {
    if (isConnection() && (handle.isClosed || NEUTRAL.contains(name))) {
      return false;
    }
    if (name.equals("unwrap") || name.equals("isWrapperFor")) {
      return !is(arguments[0]) && (isConnection() || target instanceof Statement);
    }
    return isConnection() || name.equals("addBatch") || CallKind.of(name).isExecution();
  }

  private Object send(Method method, Object[] arguments) throws Throwable {
    Level current = handle.source.threads.current();
    Handle.Tie tie = handle.tie;
    if (handle.ignoresThread()) {
      return dispatch(tie, method, arguments);
    }
    if (current == null) {
      handle.checkUseOutside();
    } else if (tie == null || !tie.origin().equals(current)) {
      if (!handle.join(current)) {
        if (!isConnection()) {
          throw handle.refuse(current, "made this statement in another session");
        }
        return of(handle.source.within(current, handle.seat, handle.own), (Connection) front)
            .call(method, arguments);
      }
      tie = handle.tie;
      // Another thread may have ended the transaction just now.
      current.core.state.check();
    }
    return dispatch(tie, method, arguments);
  }

  private Object dispatch(Handle.Tie tie, Method method, Object[] arguments) throws Throwable {
    return tie == null
        ? outside(method, arguments)
        : new GuardedCall(this, tie, method, arguments).run();
  }

  private Object outside(Method method, Object[] arguments) throws Throwable {
    String name = method.getName();
    if (name.equals("getConnection") || name.equals("getStatement")) {
      return owner(name);
    }
    if (name.equals("unwrap") || name.equals("isWrapperFor")) {
      if (!is(arguments[0])) {
        return Proxies.forward(target, method, arguments);
      }
      return name.equals("unwrap") ? proxy : Boolean.TRUE;
    }
    CallKind kind = CallKind.of(name);
    String sql = textOf(name, arguments);
    if (name.equals("clearBatch")) {
      batchedIn.clear();
    } else if (kind == CallKind.BATCH && !batchedIn.isEmpty()) {
      throw new TransactionAbortedException(
          "ENDED", "a batch has rows of a transaction that has ended; execute it before that end");
    }
    List<Sent> sent = settingCalls.sentBy(name, arguments, sql);
    if (!handle.isClosed
        && (kind.isExecution() || (isConnection() && SettingCalls.needsSchema(name)))) {
      handle.repeatLacking();
    }
    if (kind.isExecution()) {
      handle.willRun(kind == CallKind.BATCH ? null : sql);
    } else if (target instanceof DatabaseMetaData && method.getReturnType() == ResultSet.class) {
      handle.willRun(sql);
    }
    Object result = Proxies.forward(target, method, arguments);
    handle.ran(sent);
    if (isConnection()) {
      handle.called(name, arguments);
    }
    return guarded(result, method.getReturnType(), sql);
  }

  boolean isConnection() {
    return parent == null;
  }

  /** Whether the proxy itself has the type, so that nothing needs to be unwrapped. */
  boolean is(Object type) {
    return ((Class<?>) type).isInstance(proxy);
  }

  /** The answer to getConnection or getStatement. The driver's own would bypass the guard. */
  Object owner(String method) {
    if (method.equals("getConnection")) {
      return isConnection() ? front : parent.owner(method);
    }
    return parent.target instanceof Statement ? parent.proxy : null;
  }

  static boolean givesText(String method, Object[] arguments) {
    return arguments != null
        && arguments[0] instanceof String
        && (method.startsWith("execute")
            || method.startsWith("prepare")
            || method.equals("addBatch"));
  }

  /** A call's SQL, or a keyword such as SELECT if the driver writes the SQL. Null if unknown. */
  String textOf(String method, Object[] arguments) {
    if (givesText(method, arguments)) {
      if (method.startsWith("execute")) {
        text = (String) arguments[0];
      }
      return (String) arguments[0];
    }
    return switch (method) {
      case "getMetaData" -> isConnection() ? "SELECT" : text;
      case "releaseSavepoint" -> "RELEASE";
      case "insertRow", "updateRow", "deleteRow" -> null;
      case "executeBatch", "executeLargeBatch" -> target instanceof PreparedStatement ? text : null;
      default -> text;
    };
  }

  /** Guards a result from which the application could reach the connection. */
  Object guarded(Object result, Class<?> type, String sql) {
    if (result == null || !(type.isInterface() || type == Object.class)) {
      return result;
    }
    if (result instanceof Statement || result instanceof DatabaseMetaData) {
      return new Guard(handle, type, result, this, sql).proxy;
    }
    return result instanceof ResultSet
        ? new Guard(handle, ResultSet.class, result, this, sql).proxy
        : result;
  }
}
