package covenant.spring;

import covenant.jta.CovenantResource;
import covenant.jta.CovenantTransaction;
import covenant.jta.CovenantTransactionManager;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSRuntimeException;
import jakarta.jms.Session;
import jakarta.jms.XAJMSContext;
import jakarta.transaction.RollbackException;
import jakarta.transaction.Status;
import jakarta.transaction.SystemException;
import jakarta.transaction.Transaction;
import jakarta.transaction.TransactionManager;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import javax.transaction.xa.XAResource;
import org.messaginghub.pooled.jms.JmsPoolConnection;
import org.messaginghub.pooled.jms.JmsPoolXAConnectionFactory;
import org.springframework.aop.support.AopUtils;
import org.springframework.util.ClassUtils;

/**
 * Keeps each session of one broker with the transaction in which it was opened, or with none. The
 * pool enlists its sessions, but would let any thread use them, and has no local transactions.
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
  private final CovenantResource resource;
  private final boolean allowsOutside;

  JmsSessions(
      CovenantTransactionManager transactions, CovenantResource resource, boolean allowsOutside) {
    this.transactions = transactions;
    this.resource = resource;
    this.allowsOutside = allowsOutside;
  }

  ConnectionFactory around(JmsPoolXAConnectionFactory pool) {
    pool.setTransactionManager(
        (TransactionManager)
            proxy(
                (self, method, arguments) -> {
                  Object result = call(transactions, method, arguments);
                  return result instanceof Transaction own ? naming(own) : result;
                },
                TransactionManager.class));
    return (ConnectionFactory)
        proxy(new Guard(pool, null, null), ConnectionFactory.class, Senders.Joining.class);
  }

  /** The transaction as the pool sees it, which knows nothing of names. */
  private Object naming(Transaction transaction) {
    InvocationHandler handler =
        (self, method, arguments) -> {
          if (method.getName().equals("enlistResource")) {
            arguments[0] = resource.watched((XAResource) arguments[0]);
            transactions.putResource(this, arguments[0]);
          }
          return call(transaction, method, arguments);
        };
    return proxy(handler, Transaction.class);
  }

  /** Stands for one object on the way from the factory to a send or a receive. */
  private final class Guard implements InvocationHandler {
    private final Object target;
    private final Guard parent;

    /** Null unless it belongs to a session that has joined a transaction. */
    private final Tie tie;

    /** The sessions of a connection that the pool does not know, and so would not close. */
    private final Set<Session> local = ConcurrentHashMap.newKeySet(0);

    Guard(Object target, Guard parent, Tie tie) {
      this.target = target;
      this.parent = parent;
      this.tie = tie;
    }

    @Override
    public Object invoke(Object self, Method method, Object[] arguments) throws Throwable {
      String name = method.getName();
      if (name.equals("equals")) {
        return self == arguments[0];
      }
      boolean opensSession =
          target instanceof JmsPoolConnection
              ? Session.class.isAssignableFrom(method.getReturnType())
              : parent == null && name.equals("createContext");
      if (opensSession) {
        return open(method, arguments);
      }
      if (name.equals("send") || name.equals("publish") || name.startsWith("receive")) {
        use(tie);
      } else if (tie != null && tie.hasEnded() && name.matches("commit|rollback")) {
        // Spring ends a transacted template's session after the transaction that it has joined.
        return null;
      } else if (name.equals("close")) {
        return close(method);
      }
      Object result = call(target, method, arguments);
      return result == target ? self : guarded(method, result, tie);
    }

    private Object open(Method method, Object[] arguments) throws Throwable {
      CovenantTransaction transaction = transactions.getTransaction();
      if (transaction != null) {
        Object opened = call(target, method, arguments);
        if (opened instanceof XAJMSContext context) {
          // It would open its session only at its first use.
          context.getXAResource();
        }
        var enlisted = (XAResource) transactions.getResource(JmsSessions.this);
        return guarded(method, opened, new Tie(transaction, enlisted));
      }
      Object provider =
          target instanceof JmsPoolConnection pooled
              ? pooled.getConnection()
              : ((JmsPoolXAConnectionFactory) target).getConnectionFactory();
      Object opened =
          call(
              provider instanceof ConnectionFactory || parent != null ? provider : target,
              method,
              arguments);
      if (opened instanceof Session session) {
        local.add(session);
      }
      return guarded(method, opened, null);
    }

    private Object close(Method method) throws Throwable {
      parent.local.remove(target);
      try {
        for (Session session : List.copyOf(local)) {
          local.remove(session);
          session.close();
        }
      } finally {
        call(target, method, null);
      }
      return null;
    }

    private Object guarded(Method origin, Object result, Tie its) {
      return result != null && Senders.leadsToMessages(origin)
          ? proxy(new Guard(result, this, its), ClassUtils.getAllInterfaces(result))
          : result;
    }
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
        throw current.refuse("CANNOT_JOIN", why.formatted(resource.name()));
      }
    } else if (!tie.transaction.equals(current)) {
      String why = "a session of %s works for %s, which is not this thread's; open another session";
      String message = why.formatted(resource.name(), tie.transaction);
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
