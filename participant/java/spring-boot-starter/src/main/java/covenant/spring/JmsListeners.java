package covenant.spring;

import static org.springframework.jms.listener.DefaultMessageListenerContainer.CACHE_CONNECTION;

import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.Mode;
import org.springframework.beans.DirectFieldAccessor;
import org.springframework.beans.factory.BeanFactory;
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

  private final BeanFactory beans;
  private final boolean hasXaBroker;

  JmsListeners(BeanFactory beans, boolean hasXaBroker) {
    this.beans = beans;
    this.hasXaBroker = hasXaBroker;
  }

  @Override
  public Object postProcessBeforeInitialization(Object bean, String name) {
    if (bean.getClass().getName().endsWith(".DefaultJmsListenerContainerFactoryConfigurer")) {
      chooseManager(new DirectFieldAccessor(bean));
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

  private void chooseManager(DirectFieldAccessor configurer) {
    Mode mode = beans.getBean(Mode.class);
    if (!mode.listensLocally()) {
      return;
    }
    if (!hasXaBroker) {
      // Spring Boot would run each listener in a transaction, which only XA makes worthwhile.
      configurer.setPropertyValue(MANAGER, null);
    } else if (!beans.getBean(OwnManagers.class).isOurs(configurer.getPropertyValue(MANAGER))) {
      configurer.setPropertyValue(
          MANAGER, mode.newJtaManager(beans.getBean(CovenantTransactionManager.class)));
    }
  }

  private static boolean joins(Object bean) {
    return new DirectFieldAccessor(bean).getPropertyValue("connectionFactory")
        instanceof Senders.Joining;
  }

  private boolean hasJta(Object bean) {
    Object manager = new DirectFieldAccessor(bean).getPropertyValue(MANAGER);
    return manager instanceof JtaTransactionManager
        || beans.getBean(OwnManagers.class).isOurs(manager);
  }
}
