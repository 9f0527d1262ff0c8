package covenant.spring;

import static org.springframework.jms.listener.DefaultMessageListenerContainer.CACHE_CONNECTION;

import org.springframework.beans.DirectFieldAccessor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.jms.config.DefaultJmsListenerContainerFactory;
import org.springframework.jms.listener.DefaultMessageListenerContainer;
import org.springframework.transaction.jta.JtaTransactionManager;

/**
 * Makes a listener acknowledge its message only after the commit. With a JTA manager, Spring
 * expects the session to take part through XA, and so acknowledges a message when it arrives.
 *
 * <p>It reads fields, because Spring has no getters for these settings.
 */
final class JmsListeners implements BeanPostProcessor {
  private static final String MANAGER = "transactionManager";

  private final boolean adoptsPools;

  private final OwnManagers managers;

  JmsListeners(boolean adoptsPools, OwnManagers managers) {
    this.managers = managers;
    this.adoptsPools = adoptsPools;
  }

  @Override
  public Object postProcessBeforeInitialization(Object bean, String name) {
    if (adoptsPools
        && bean.getClass().getName().endsWith(".DefaultJmsListenerContainerFactoryConfigurer")) {
      // Spring Boot would run each listener in a transaction, which it did not do before.
      new DirectFieldAccessor(bean).setPropertyValue(MANAGER, null);
    } else if (bean instanceof DefaultJmsListenerContainerFactory factory && hasJta(bean)) {
      factory.setSessionTransacted(true);
      // Spring commits a cached session before the databases.
      factory.setCacheLevel(CACHE_CONNECTION);
    } else if (bean instanceof DefaultMessageListenerContainer container && hasJta(bean)) {
      container.setSessionTransacted(true);
      container.setCacheLevel(CACHE_CONNECTION);
    }
    return bean;
  }

  private boolean hasJta(Object bean) {
    Object manager = new DirectFieldAccessor(bean).getPropertyValue(MANAGER);
    return manager instanceof JtaTransactionManager || managers.isOurs(manager);
  }
}
