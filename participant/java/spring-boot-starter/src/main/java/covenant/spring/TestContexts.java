package covenant.spring;

import covenant.jta.Covenant;
import covenant.jta.TestMode;
import java.util.List;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.support.BeanDefinitionRegistry;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.test.context.ContextConfigurationAttributes;
import org.springframework.test.context.ContextCustomizer;
import org.springframework.test.context.ContextCustomizerFactory;
import org.springframework.test.context.MergedContextConfiguration;
import org.springframework.test.context.TestContext;
import org.springframework.test.context.TestContextAnnotationUtils;
import org.springframework.test.context.TestExecutionListener;

/**
 * Turns test mode on, and defines the bean {@link TestMode}. Only Spring's TestContext framework
 * loads this class, so no property or profile can do that in production.
 */
final class TestContexts implements ContextCustomizerFactory, TestExecutionListener {
  private static final String BEAN = "covenantTestMode";

  @Override
  public ContextCustomizer createContextCustomizer(
      Class<?> test, List<ContextConfigurationAttributes> unused) {
    return TestContextAnnotationUtils.hasAnnotation(test, WithCoordinator.class)
        ? null
        : new InTestMode();
  }

  /** Tests share a context, and must not see each other's events and keys. */
  @Override
  public void afterTestMethod(TestContext test) {
    if (test.hasApplicationContext() && test.getApplicationContext().containsBean(BEAN)) {
      test.getApplicationContext().getBean(BEAN, TestMode.class).clear();
    }
  }

  /** All instances are equal, so that tests still share their contexts. */
  private record InTestMode() implements ContextCustomizer, BeanPostProcessor {
    @Override
    public void customizeContext(
        ConfigurableApplicationContext context, MergedContextConfiguration unused) {
      context.getBeanFactory().addBeanPostProcessor(this);
      context.addBeanFactoryPostProcessor(beans -> {
        if (beans.getBeanNamesForType(Pools.class, false, false).length > 0) {
          ((BeanDefinitionRegistry) beans)
              .registerBeanDefinition(
                  BEAN,
                  new RootBeanDefinition(
                      TestMode.class, () -> TestMode.enable(beans.getBean(Covenant.class))));
        }
      });
    }

    /** This comes before any other bean can begin a transaction. */
    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
      if (bean instanceof Covenant covenant) {
        TestMode.enable(covenant);
      }
      return bean;
    }
  }
}
