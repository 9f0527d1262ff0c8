package covenant.spring;

import covenant.jta.CovenantTransaction;
import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.Proxies;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.Set;
import java.util.function.Supplier;
import java.util.regex.Pattern;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.util.ClassUtils;

/** Refuses to send or receive a message inside a transaction, because no rollback undoes that. */
final class Senders implements BeanPostProcessor {
  /** Marks a connection factory whose sessions join transactions. */
  interface Joining {}

  /** The objects on the way from a connection factory to a send or a receive. */
  private static final Pattern JMS_OBJECT =
      Pattern.compile(
          "jakarta\\.jms\\.(\\w*(Connection|Session|Producer|Consumer)|JMSContext|QueueSender"
              + "|QueueReceiver|TopicPublisher|TopicSubscriber)");

  private static final Pattern TEMPLATE_CALL =
      Pattern.compile("(send|convert|correlationConvert|receive|execute|invoke).*");

  private static final String THROUGH_XA =
      ". A broker with XA takes part if you set covenant.broker";

  private static final String FOR_REPLIES =
      ". For a listener's reply, as with @SendTo, take the transaction manager off the listener's"
          + " container factory, keep its sessions transacted, and make the method @Transactional";

  private final Supplier<CovenantTransactionManager> transactions;
  private final Set<String> allowed;

  Senders(Supplier<CovenantTransactionManager> transactions, Set<String> allowed) {
    this.transactions = transactions;
    this.allowed = allowed;
  }

  @Override
  public Object postProcessAfterInitialization(Object bean, String name) {
    if (!allowed.contains("jms")
        && !(bean instanceof Joining)
        && Proxies.is(bean, "jakarta.jms.ConnectionFactory")) {
      return Proxies.around(bean, call -> guarded(call.getMethod(), call.proceed(), false));
    }
    String broker =
        Proxies.is(bean, "org.springframework.kafka.core.KafkaOperations")
            ? "kafka"
            : Proxies.is(bean, "org.springframework.amqp.core.AmqpTemplate") ? "rabbit" : null;
    if (broker == null || allowed.contains(broker)) {
      return bean;
    }
    return Proxies.around(
        bean,
        call -> {
          if (TEMPLATE_CALL.matcher(call.getMethod().getName()).matches()) {
            refuseInTransaction(broker, "");
          }
          return call.proceed();
        });
  }

  static boolean leadsToMessages(Method method) {
    return JMS_OBJECT.matcher(method.getReturnType().getName()).matches();
  }

  /**
   * Guards the result of a JMS method.
   *
   * @param isInTransacted whether the method belongs to a transacted session
   */
  private Object guarded(Method origin, Object target, boolean isInTransacted) throws Exception {
    if (target == null || !leadsToMessages(origin)) {
      return target;
    }
    Method transacted = ClassUtils.getMethodIfAvailable(origin.getReturnType(), "getTransacted");
    boolean isTransacted =
        transacted == null ? isInTransacted : (boolean) transacted.invoke(target);
    return Proxy.newProxyInstance(
        target.getClass().getClassLoader(),
        ClassUtils.getAllInterfaces(target),
        (proxy, method, arguments) -> {
          String name = method.getName();
          if (name.equals("equals")) {
            return proxy == arguments[0];
          }
          // A transacted session acknowledges nothing before its own commit.
          if (name.equals("send")
              || name.equals("publish")
              || (name.startsWith("receive") && !isTransacted)) {
            refuseInTransaction("jms", THROUGH_XA + (isTransacted ? FOR_REPLIES : ""));
          }
          Object result = AopUtils.invokeJoinpointUsingReflection(target, method, arguments);
          return result == target ? proxy : guarded(method, result, isTransacted);
        });
  }

  private void refuseInTransaction(String broker, String advice) {
    CovenantTransaction transaction = transactions.get().getTransaction();
    if (transaction != null) {
      throw transaction.refuse(
          "FOREIGN_RESOURCE",
          "a message cannot be part of the transaction; emit an event, send it after the commit"
              + " with a @TransactionalEventListener, or allow it with covenant.outside="
              + broker
              + advice);
    }
  }
}
