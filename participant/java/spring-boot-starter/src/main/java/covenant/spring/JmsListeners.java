package covenant.spring;

import static org.springframework.jms.listener.DefaultMessageListenerContainer.CACHE_CONNECTION;

import java.util.function.Supplier;
import org.springframework.beans.DirectFieldAccessor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.jms.config.DefaultJmsListenerContainerFactory;
import org.springframework.jms.listener.DefaultMessageListenerContainer;
import org.springframework.transaction.jta.JtaTransactionManager;

/**
 * Makes a listener acknowledge its message only after the commit. With a JTA manager, Spring
 * expects the session to take part through XA, and so acknowledges a message when it arrives.
 *
 * <p>The session of a broker that takes part must be opened in the transaction, so none is cached.
 *
 * <p>It reads fields, because Spring has no getters for these settings.
 */
final class JmsListeners implements BeanPostProcessor {
  static final String MANAGER = "transactionManager";

  private final boolean adoptsPools;
  private final OwnManagers managers;

  /** Gives the manager for the listeners of an application that has kept its own, or null. */
  private final Supplier<JtaTransactionManager> forListeners;

  JmsListeners(
      boolean adoptsPools, OwnManagers managers, Supplier<JtaTransactionManager> forListeners) {
    this.managers = managers;
    this.adoptsPools = adoptsPools;
    this.forListeners = forListeners;
  }

  @Override
  public Object postProcessBeforeInitialization(Object bean, String name) {
    if (adoptsPools
        && bean.getClass().getName().endsWith(".DefaultJmsListenerContainerFactoryConfigurer")) {
      // Spring Boot would run each listener in a transaction, which only XA makes worthwhile.
      new DirectFieldAccessor(bean).setPropertyValue(MANAGER, forListeners.get());
    } else if (bean instanceof DefaultJmsListenerContainerFactory factory && hasJta(bean)) {
      factory.setSessionTransacted(!joins(bean));
      // Spring commits a cached session before the databases.
      factory.setCacheLevel(CACHE_CONNECTION);
    } else if (bean instanceof DefaultMessageListenerContainer container && hasJta(bean)) {
      container.setSessionTransacted(!joins(bean));
      container.setCacheLevel(CACHE_CONNECTION);
    }
    return bean;
  }

  private static boolean joins(Object bean) {
    return new DirectFieldAccessor(bean).getPropertyValue("connectionFactory")
        instanceof Senders.Joining;
  }

  private boolean hasJta(Object bean) {
    Object manager = new DirectFieldAccessor(bean).getPropertyValue(MANAGER);
    return manager instanceof JtaTransactionManager || managers.isOurs(manager);
  }
}
