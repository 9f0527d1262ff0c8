package covenant.spring.local;

import covenant.spring.core.OwnManager;
import covenant.spring.core.SpringTransactions;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import org.springframework.aop.support.AopUtils;
import org.springframework.cglib.core.SpringNamingPolicy;
import org.springframework.cglib.proxy.Callback;
import org.springframework.cglib.proxy.Enhancer;
import org.springframework.cglib.proxy.Factory;
import org.springframework.cglib.proxy.MethodInterceptor;
import org.springframework.objenesis.SpringObjenesis;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.util.ReflectionUtils;

/**
 * Makes the bean that takes a local manager's place. It has the same class, because applications
 * inject it by that. Spring's public methods are final, so a proxy could not pass them on. They run
 * on a copy of the manager's settings instead, and call the starter's template methods.
 */
final class LocalManager {
  private static final Map<String, List<Method>> TEMPLATES =
      Arrays.stream(AbstractPlatformTransactionManager.class.getDeclaredMethods())
          .filter(step -> Modifier.isProtected(step.getModifiers()))
          .collect(Collectors.groupingBy(Method::getName));

  private LocalManager() {}

  /** Stops the start if this version of Spring or the manager's class does not allow all that. */
  static AbstractPlatformTransactionManager standIn(OwnManager manager, SpringTransactions ours) {
    AbstractPlatformTransactionManager own = manager.bean();
    if (Modifier.isFinal(own.getClass().getModifiers())) {
      throw OwnManager.refusal(manager.name(), "remove that bean, or let its class be extended");
    }
    AbstractPlatformTransactionManager standIn;
    try {
      Step.openAll(own.getClass());
      standIn = subclass(own, ours);
    } catch (RuntimeException | LinkageError e) {
      String why =
          "the starter cannot run beneath the transaction manager %s (%s); correct that,"
              + " upgrade the starter, or set covenant.mode=jta";
      throw new IllegalStateException(why.formatted(manager.name(), e.getMessage()), e);
    }
    standIn.setNestedTransactionAllowed(own.isNestedTransactionAllowed() || manager.hasEntities());
    // Spring would tell its listeners that an unknown outcome is a rollback.
    standIn.setRollbackOnCommitFailure(false);
    // Each method that fails must be heard of, because it may have sessions to close.
    standIn.setGlobalRollbackOnParticipationFailure(true);
    return standIn;
  }

  private static AbstractPlatformTransactionManager subclass(
      AbstractPlatformTransactionManager own, SpringTransactions ours) {
    Enhancer subclass = new Enhancer();
    subclass.setSuperclass(own.getClass());
    subclass.setNamingPolicy(SpringNamingPolicy.INSTANCE);
    subclass.setCallbackType(MethodInterceptor.class);
    Object standIn = new SpringObjenesis().newInstance((Class<?>) subclass.createClass());
    ReflectionUtils.shallowCopyFieldState(own, standIn);
    MethodInterceptor calls =
        (self, method, arguments, unused) -> {
          if (method.getDeclaringClass() == Object.class) {
            return switch (method.getName()) {
              case "equals" -> self == arguments[0];
              case "hashCode" -> System.identityHashCode(self);
              case "toString" -> own.toString();
              default -> null;
            };
          }
          for (Method step : TEMPLATES.getOrDefault(method.getName(), List.of())) {
            if (Arrays.equals(step.getParameterTypes(), method.getParameterTypes())) {
              return AopUtils.invokeJoinpointUsingReflection(ours, step, arguments);
            }
          }
          return AopUtils.invokeJoinpointUsingReflection(own, method, arguments);
        };
    ((Factory) standIn).setCallbacks(new Callback[] {calls});
    return (AbstractPlatformTransactionManager) standIn;
  }
}
