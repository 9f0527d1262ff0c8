package covenant.spring;

import covenant.jta.CovenantResource;
import covenant.jta.CovenantTransaction;
import covenant.jta.CovenantTransactionManager;
import jakarta.jms.Connection;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSRuntimeException;
import jakarta.jms.QueueConnection;
import jakarta.jms.Session;
import jakarta.jms.TopicConnection;
import jakarta.jms.XAJMSContext;
import jakarta.transaction.RollbackException;
import jakarta.transaction.Status;
import jakarta.transaction.SystemException;
import jakarta.transaction.Transaction;
import jakarta.transaction.TransactionManager;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.function.Supplier;
import javax.transaction.xa.XAResource;
import org.springframework.aop.support.AopUtils;
import org.springframework.util.ClassUtils;

/**
 * Keeps each session of one broker with the transaction in which it was opened, or with none. The
 * pool enlists its sessions, but would let any thread use them.
 */
final class JmsSessions {
  /** The transaction of a session, and its XAResource there. */
  private record Tie(CovenantTransaction transaction, XAResource enlisted) {
    boolean hasEnded() {
      int status = transaction.getStatus();
      return status != Status.STATUS_ACTIVE && status != Status.STATUS_MARKED_ROLLBACK;
    }
  }

  private final CovenantTransactionManager transactions;
  private final Supplier<CovenantResource> resource;
  private final boolean allowsOutside;

  JmsSessions(
      CovenantTransactionManager transactions,
      Supplier<CovenantResource> resource,
      boolean allowsOutside) {
    this.transactions = transactions;
    this.resource = resource;
    this.allowsOutside = allowsOutside;
  }

  ConnectionFactory factory(BrokerConnection.Sources pools) {
    InvocationHandler handler =
        (self, method, arguments) ->
            switch (method.getName()) {
              case "equals" -> self == arguments[0];
              case "createConnection" ->
                  connection(
                      new BrokerConnection(
                          pools, pool -> (Connection) call(pool, method, arguments)));
              case "createContext" ->
                  open(
                      transactions.getTransaction() == null ? pools.plain() : pools.xa(),
                      method,
                      arguments);
              default -> call(pools.xa(), method, arguments);
            };
    return (ConnectionFactory) proxy(handler, ConnectionFactory.class, Senders.Joining.class);
  }

  private Object connection(BrokerConnection own) {
    InvocationHandler handler =
        (self, method, arguments) -> {
          if (Session.class.isAssignableFrom(method.getReturnType())) {
            return open(
                transactions.getTransaction() == null ? own.plain() : own.xa(), method, arguments);
          }
          if (method.getDeclaringClass() == Object.class) {
            return method.getName().equals("equals")
                ? self == arguments[0]
                : call(own, method, arguments);
          }
          return own.call(method, arguments);
        };
    return proxy(handler, QueueConnection.class, TopicConnection.class);
  }

  TransactionManager managerForPool() {
    InvocationHandler handler =
        (self, method, arguments) -> {
          Object result = call(transactions, method, arguments);
          return result instanceof Transaction own ? naming(own) : result;
        };
    return (TransactionManager) proxy(handler, TransactionManager.class);
  }

  /** The transaction as the pool sees it, which knows nothing of names. */
  private Object naming(Transaction transaction) {
    InvocationHandler handler =
        (self, method, arguments) -> {
          if (method.getName().equals("enlistResource")) {
            arguments[0] = resource.get().watched((XAResource) arguments[0]);
            transactions.putResource(this, arguments[0]);
          }
          return call(transaction, method, arguments);
        };
    return proxy(handler, Transaction.class);
  }

  /** Opens a session or a context. */
  private Object open(Object source, Method method, Object[] arguments) throws Throwable {
    CovenantTransaction transaction = transactions.getTransaction();
    Object opened = call(source, method, arguments);
    if (transaction == null) {
      return guarded(method, opened, null);
    }
    if (opened instanceof XAJMSContext context) {
      // It would open its session only at its first use.
      context.getXAResource();
    }
    return guarded(
        method, opened, new Tie(transaction, (XAResource) transactions.getResource(this)));
  }

  /**
   * Guards a result on the way from a session to a send or a receive.
   *
   * @param tie null unless the session has joined a transaction
   */
  private Object guarded(Method origin, Object target, Tie tie) {
    if (target == null || !Senders.leadsToMessages(origin)) {
      return target;
    }
    InvocationHandler handler =
        (self, method, arguments) -> {
          String name = method.getName();
          if (name.equals("equals")) {
            return self == arguments[0];
          }
          if (name.equals("send") || name.equals("publish") || name.startsWith("receive")) {
            use(tie);
          } else if (tie != null && tie.hasEnded() && name.matches("commit|rollback")) {
            // Spring ends a transacted template's session after the transaction that it has joined.
            return null;
          }
          Object result = call(target, method, arguments);
          return result == target ? self : guarded(method, result, tie);
        };
    return proxy(handler, ClassUtils.getAllInterfaces(target));
  }

  /** Throws unless a message may pass a session with this tie now. */
  private void use(Tie tie) {
    CovenantTransaction current = transactions.getTransaction();
    if (tie == null) {
      if (current != null && !allowsOutside) {
        String why =
            "a session of %s was opened outside this transaction, so it cannot join; open it inside."
                + " A listener's container factory needs the JTA transaction manager, and no"
                + " CachingConnectionFactory";
        throw current.refuse("CANNOT_JOIN", why.formatted(resource.get().name()));
      }
    } else if (!tie.transaction.equals(current)) {
      String why = "a session of %s works for %s, which is not this thread's; open another session";
      String message = why.formatted(resource.get().name(), tie.transaction);
      throw current == null
          ? new JMSRuntimeException(message)
          : current.refuse("CANNOT_JOIN", message);
    } else {
      noteUse(current, tie.enlisted);
    }
  }

  /** The transaction must know which of its children have used the session. */
  private static void noteUse(Transaction transaction, XAResource enlisted) {
    try {
      transaction.enlistResource(enlisted);
    } catch (RollbackException marked) {
      // The session is still in its branch, which will roll back.
    } catch (SystemException e) {
      throw new JMSRuntimeException(e.getMessage(), null, e);
    }
  }

  private static Object call(Object target, Method method, Object[] arguments) throws Throwable {
    return AopUtils.invokeJoinpointUsingReflection(target, method, arguments);
  }

  private static Object proxy(InvocationHandler handler, Class<?>... types) {
    return Proxy.newProxyInstance(JmsSessions.class.getClassLoader(), types, handler);
  }
}
