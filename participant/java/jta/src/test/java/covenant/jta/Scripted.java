package covenant.jta;

import java.lang.reflect.Proxy;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;

/** A resource manager that records its calls, and answers with the codes that a test gives it. */
final class Scripted {
  private static final Map<Integer, String> FLAGS =
      Map.of(
          XAResource.TMNOFLAGS, "",
          XAResource.TMSUCCESS, "",
          XAResource.TMFAIL, "(fail)",
          XAResource.TMSUSPEND, "(suspend)",
          XAResource.TMRESUME, "(resume)",
          XAResource.TMJOIN, "(join)");

  final Set<Xid> prepared = ConcurrentHashMap.newKeySet();

  /** What a method does instead of its work. */
  final Map<String, Callable<Object>> instead = new ConcurrentHashMap<>();

  final CovenantResource resource;

  private final List<String> calls = new CopyOnWriteArrayList<>();

  Scripted(Covenant covenant, String name) {
    this(covenant, name, "");
  }

  Scripted(Covenant covenant, String name, String url) {
    resource = covenant.resource(name, url, () -> new CovenantResource.Link(connect(), () -> {}));
  }

  /** The XAResource of a new connection. */
  XAResource connect() {
    return (XAResource)
        Proxy.newProxyInstance(
            getClass().getClassLoader(),
            new Class<?>[] {XAResource.class},
            (self, method, arguments) -> call(method.getName(), arguments));
  }

  XAResource named() {
    return resource.named(connect());
  }

  /** The next call of a method throws this code. */
  void failOnce(String method, int code) {
    instead.put(
        method,
        () -> {
          instead.remove(method);
          throw new XAException(code);
        });
  }

  /** The calls since the last time, without recover(). */
  String takeCalls() {
    String all = calls();
    calls.clear();
    return all;
  }

  String calls() {
    return String.join(" ", calls);
  }

  private Object call(String method, Object[] arguments) throws Exception {
    Object last = arguments[arguments.length - 1];
    if (!method.equals("recover")) {
      String mode = last.equals(true) ? "(alone)" : last instanceof Integer ? FLAGS.get(last) : "";
      calls.add(method + mode);
    }
    Callable<Object> other = instead.get(method);
    if (other != null) {
      return other.call();
    }
    switch (method) {
      case "recover":
        return prepared.toArray(Xid[]::new);
      case "prepare":
        prepared.add((Xid) arguments[0]);
        return XAResource.XA_OK;
      case "commit", "rollback", "forget":
        prepared.remove(arguments[0]);
        return null;
      default:
        return null;
    }
  }
}
