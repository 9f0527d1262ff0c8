package covenant.jta;

import covenant.jta.SettingTexts.Step;
import java.lang.reflect.Array;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;

/** Notes what the application's DataSource sends on a connection before it hands that out. */
final class Recorder {
  /** The begin of a statement that runs the application's own code. */
  static final Pattern CALL =
      Pattern.compile(
          "(?i)\\s*(?:[{]|CALL\\b|DO\\b|SELECT\\s+(?:[*]\\s+FROM\\s+)?"
              + "(?!pg_|current_|(?:set_config|count|min|max|sum|avg|coalesce|exists|now|nextval)\\b)"
              + "[\\w.\"]+\\s*[(])");

  /** It hears of each call before that is sent on a real connection. */
  interface Listener {
    void before(Sent call, Connection real) throws SQLException;
  }

  /** A statement, or the name of a setter with its argument. */
  record Sent(String text, Map<Integer, Object> values) {
    private boolean isSetter() {
      return text.equals("setSchema") || text.equals("setCatalog");
    }

    /** The settings that it changes one by one. */
    List<String> names(boolean isMysql) {
      List<Step> steps =
          isSetter()
              ? SettingTexts.ofSetter(text, isMysql)
              : SettingTexts.of(text, values, isMysql);
      boolean isPlain =
          steps.stream().allMatch(one -> one.sets() && !one.name().equals(SettingTexts.ALL));
      return isPlain ? steps.stream().map(Step::name).toList() : List.of();
    }

    /** Whether it may change settings that its text does not name. */
    boolean isOpaque() {
      return CALL.matcher(text).lookingAt();
    }

    void sendOn(Connection connection) throws SQLException {
      if (text.equals("setSchema")) {
        connection.setSchema((String) values.get(1));
      } else if (text.equals("setCatalog")) {
        connection.setCatalog((String) values.get(1));
      } else if (values.isEmpty()) {
        try (Statement statement = connection.createStatement()) {
          statement.execute(text);
        }
      } else {
        try (PreparedStatement statement = connection.prepareStatement(text)) {
          for (var value : values.entrySet()) {
            statement.setObject(value.getKey(), value.getValue());
          }
          statement.execute();
        }
      }
    }
  }

  final List<Sent> sent = new ArrayList<>();

  /** The DataSource has returned. */
  volatile boolean isOver;

  private final Listener listener;
  private Connection connection;

  Recorder(Listener listener) {
    this.listener = listener;
  }

  /** Without a real connection it sends nothing, and answers with empty values. */
  Connection around(Connection real, Connection forMetaData) {
    connection = real;
    return proxy(
        Connection.class,
        (self, method, arguments) -> {
          String name = method.getName();
          if (arguments != null && arguments[0] == Recorder.class) {
            return name.equals("unwrap") ? this : Boolean.TRUE;
          }
          if (name.equals("setSchema") || name.equals("setCatalog")) {
            Map<Integer, Object> value = new HashMap<>();
            value.put(1, arguments[0]);
            add(name, value);
          }
          Object result = call(name.equals("getMetaData") ? forMetaData : real, method, arguments);
          return !isOver && result instanceof Statement made
              ? around(made, method.getReturnType(), arguments)
              : result;
        });
  }

  private Object around(Statement real, Class<?> type, Object[] making) {
    Map<Integer, Object> values = new HashMap<>();
    return proxy(
        type,
        (self, method, arguments) -> {
          String name = method.getName();
          Object[] withText = arguments == null ? making : arguments;
          if (name.startsWith("set")
              && arguments.length > 1
              && arguments[0] instanceof Integer at) {
            values.put(at, name.equals("setNull") ? null : arguments[1]);
          } else if ((name.startsWith("execute") || name.equals("addBatch"))
              && !name.endsWith("executeBatch")
              && withText != null
              && withText[0] instanceof String text) {
            add(text, new HashMap<>(values));
          }
          return call(real, method, arguments);
        });
  }

  private void add(String text, Map<Integer, Object> values) throws SQLException {
    if (!isOver) {
      Sent call = new Sent(text, values);
      if (connection != null) {
        listener.before(call, connection);
      }
      sent.add(call);
    }
  }

  private static Object call(Object real, Method method, Object[] arguments) throws Throwable {
    if (real != null) {
      return Guard.forward(real, method, arguments);
    }
    Class<?> type =
        method.getName().equals("unwrap") ? (Class<?>) arguments[0] : method.getReturnType();
    if (type.isInterface()) {
      return proxy(type, (self, inner, values) -> call(null, inner, values));
    }
    return type.isPrimitive() && type != void.class
        ? Array.get(Array.newInstance(type, 1), 0)
        : null;
  }

  private static <T> T proxy(Class<T> type, InvocationHandler calls) {
    InvocationHandler withIdentity =
        (self, method, arguments) ->
            switch (method.getName()) {
              case "equals" -> self == arguments[0];
              case "hashCode" -> System.identityHashCode(self);
              default -> calls.invoke(self, method, arguments);
            };
    ClassLoader loader = type.getClassLoader();
    return type.cast(Proxy.newProxyInstance(loader, new Class<?>[] {type}, withIdentity));
  }
}
