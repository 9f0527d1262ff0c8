package covenant.spring;

import covenant.spring.core.OwnManager;
import covenant.spring.jta.JtaMode;
import covenant.spring.local.LocalMode;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.BeanNotOfRequiredTypeException;
import org.springframework.beans.factory.NoSuchBeanDefinitionException;
import org.springframework.boot.diagnostics.FailureAnalysis;
import org.springframework.boot.diagnostics.FailureAnalyzer;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.Order;
import org.springframework.transaction.jta.JtaTransactionManager;

/** Names the mode that has a manager which the application injects by its class. */
@Order(Ordered.HIGHEST_PRECEDENCE)
final class MissingManagers implements FailureAnalyzer {
  private final BeanFactory beans;

  MissingManagers(BeanFactory beans) {
    this.beans = beans;
  }

  @Override
  public FailureAnalysis analyze(Throwable failure) {
    Throwable cause = NestedExceptionUtils.getMostSpecificCause(failure);
    Class<?> wanted = null;
    if (cause instanceof NoSuchBeanDefinitionException missing
        && missing.getNumberOfBeansFound() == 0) {
      wanted = missing.getBeanType();
    } else if (cause instanceof BeanNotOfRequiredTypeException other) {
      wanted = other.getRequiredType();
    }
    String action = null;
    if (wanted == JtaTransactionManager.class && beans.containsBean(LocalMode.class.getName())) {
      action = "Set covenant.mode=jta, which defines that manager";
    } else if (wanted != null
        && OwnManager.isPlain(wanted)
        && beans.containsBean(JtaMode.class.getName())) {
      action = "Set covenant.mode=local, which keeps that manager";
    }
    return action == null
        ? null
        : new FailureAnalysis(
            failure.getMessage(), action + ", or inject a PlatformTransactionManager.", failure);
  }
}
