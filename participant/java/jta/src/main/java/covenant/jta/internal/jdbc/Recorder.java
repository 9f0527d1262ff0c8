package covenant.jta.internal.jdbc;

import covenant.jta.internal.settings.Sent;
import covenant.jta.internal.settings.SettingCalls;
import covenant.jta.internal.support.Proxies;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;

/** Notes what the application's DataSource sends on a connection before it hands that out. */
public final class Recorder {
  final List<Sent> sent = new ArrayList<>();

  /** The DataSource has returned. */
  volatile boolean isOver;

  Connection around(Connection real) {
    return (Connection) around(real, Connection.class, null);
  }

  private Object around(Object real, Class<?> type, String prepared) {
    SettingCalls calls = new SettingCalls(prepared);
    return proxy(
        type,
        (self, method, arguments) -> {
          if (arguments != null && arguments[0] == Recorder.class) {
            return method.getName().equals("unwrap") ? this : Boolean.TRUE;
          }
          Object result = Proxies.forward(real, method, arguments);
          if (isOver) {
            return result;
          }
          String text =
              Guard.givesText(method.getName(), arguments) ? (String) arguments[0] : prepared;
          sent.addAll(calls.sentBy(method.getName(), arguments, text));
          return result instanceof Statement && real instanceof Connection
              ? around(
                  result, method.getReturnType(), result instanceof PreparedStatement ? text : null)
              : result;
        });
  }

  /** A proxy that is equal only to itself. */
  public static <T> T proxy(Class<T> type, InvocationHandler calls) {
    InvocationHandler withIdentity =
        (self, method, arguments) ->
            switch (method.getName()) {
              case "equals" -> self == arguments[0];
              case "hashCode" -> System.identityHashCode(self);
              default -> calls.invoke(self, method, arguments);
            };
    ClassLoader loader = Recorder.class.getClassLoader();
    return type.cast(Proxy.newProxyInstance(loader, new Class<?>[] {type}, withIdentity));
  }
}
