package covenant.jta.internal.support;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;

/** Helps the proxies of JDBC objects. */
public final class Proxies {
  private Proxies() {}

  /** Calls a method, and throws what the method throws. */
  public static Object forward(Object to, Method method, Object[] arguments) throws Throwable {
    try {
      return method.invoke(to, arguments);
    } catch (InvocationTargetException e) {
      throw e.getCause();
    }
  }
}
