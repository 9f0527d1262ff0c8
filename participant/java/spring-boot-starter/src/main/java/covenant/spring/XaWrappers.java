package covenant.spring;

import org.springframework.beans.factory.support.BeanDefinitionRegistry;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.context.annotation.ImportBeanDefinitionRegistrar;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotationMetadata;
import org.springframework.util.ClassUtils;

/**
 * Defines Spring Boot's XA wrappers, but only if the properties ask for them. Spring Boot makes its
 * connection factory and its data source differently as soon as they exist.
 */
final class XaWrappers implements ImportBeanDefinitionRegistrar {
  private final Environment environment;

  XaWrappers(Environment environment) {
    this.environment = environment;
  }

  @Override
  public void registerBeanDefinitions(AnnotationMetadata unused, BeanDefinitionRegistry registry) {
    Wiring wiring = Wiring.of(environment);
    if (!Wiring.properties(environment).databases().keySet().containsAll(wiring.xa())) {
      registry.registerBeanDefinition("covenantXaPools", new RootBeanDefinition(XaPools.class));
    }
    if (wiring.broker() != null) {
      require(
          "org.springframework.boot.jms.XAConnectionFactoryWrapper",
          "Spring Boot's starter for the broker");
      require("org.springframework.jms.core.JmsTemplate", "org.springframework:spring-jms");
      require(
          "org.messaginghub.pooled.jms.JmsPoolXAConnectionFactory", "org.messaginghub:pooled-jms");
      registry.registerBeanDefinition("covenantBrokers", new RootBeanDefinition(Brokers.class));
      registry.registerBeanDefinition(
          "covenantListenerChecks", new RootBeanDefinition(ListenerChecks.class));
    }
  }

  private static void require(String type, String dependency) {
    if (!ClassUtils.isPresent(type, null)) {
      throw new IllegalStateException("covenant.broker needs a dependency; add " + dependency);
    }
  }
}
