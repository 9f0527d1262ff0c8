package covenant.spring;

import jakarta.jms.Connection;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.ExceptionListener;
import java.lang.reflect.Method;
import java.util.function.Supplier;
import org.messaginghub.pooled.jms.JmsPoolConnection;
import org.messaginghub.pooled.jms.JmsPoolXAConnectionFactory;
import org.springframework.aop.support.AopUtils;

/**
 * What stands behind one JMS connection of the application. The pool of XA connections has no local
 * transactions, and some drivers have no ordinary sessions there, so those come from a second pool.
 */
final class BrokerConnection {
  /** The application's call of createConnection, which may have a login. */
  interface Opener {
    Connection open(ConnectionFactory factory) throws Throwable;
  }

  /** The pools of one broker. */
  record Sources(
      JmsPoolXAConnectionFactory xa,
      ConnectionFactory plain,
      Supplier<JmsPoolXAConnectionFactory> another) {}

  private final Sources pools;
  private final Opener opener;
  private Connection xa;

  /** Null until a session is opened outside a transaction. */
  private Connection plain;

  /** Null unless it has a client id, which a shared connection cannot take. */
  private JmsPoolXAConnectionFactory ownPool;

  private boolean isStarted;
  private ExceptionListener listener;

  BrokerConnection(Sources pools, Opener opener) throws Throwable {
    this.pools = pools;
    this.opener = opener;
    this.xa = opener.open(pools.xa);
  }

  /** The connection whose sessions the pool enlists. */
  synchronized Connection xa() {
    return xa;
  }

  /** The connection for the sessions outside a transaction. */
  synchronized Connection plain() throws Throwable {
    // This also throws if the application has closed the connection.
    Connection drivers = ((JmsPoolConnection) xa).getConnection();
    if (ownPool != null) {
      return drivers;
    }
    if (plain == null) {
      plain = opener.open(pools.plain);
      if (listener != null) {
        plain.setExceptionListener(listener);
      }
    }
    if (isStarted) {
      plain.start();
    }
    return plain;
  }

  /** Makes any call that opens no session. */
  synchronized Object call(Method method, Object[] arguments) throws Throwable {
    String name = method.getName();
    if (name.equals("setClientID") && ownPool == null) {
      ownPool = pools.another.get();
      xa.close();
      xa = opener.open(ownPool);
    }
    isStarted |= name.equals("start");
    listener = name.equals("setExceptionListener") ? (ExceptionListener) arguments[0] : listener;
    try {
      if (plain != null && name.matches("start|close|setExceptionListener")) {
        AopUtils.invokeJoinpointUsingReflection(plain, method, arguments);
      }
    } finally {
      if (name.equals("close")) {
        xa.close();
      }
      if (name.equals("close") && ownPool != null) {
        ownPool.stop();
      }
    }
    return AopUtils.invokeJoinpointUsingReflection(xa, method, arguments);
  }
}
