package covenant.spring;

import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.Arrays;
import java.util.Map;
import java.util.Set;
import java.util.function.Function;
import java.util.stream.Collectors;
import javax.sql.DataSource;
import org.springframework.aop.support.AopUtils;
import org.springframework.cglib.core.SpringNamingPolicy;
import org.springframework.cglib.proxy.Callback;
import org.springframework.cglib.proxy.Enhancer;
import org.springframework.cglib.proxy.Factory;
import org.springframework.cglib.proxy.MethodInterceptor;
import org.springframework.objenesis.SpringObjenesis;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.util.ReflectionUtils;

/**
 * One of the application's transaction managers, such as a JpaTransactionManager. It still opens
 * and closes its own sessions, through the template methods that Spring defines for subclasses.
 *
 * @param resource its data source, or its entity manager factory
 * @param isDriven false if its factory is set up for JTA, so that it cannot begin anything itself
 */
record LocalManager(
    AbstractPlatformTransactionManager own, DataSource source, Object resource, boolean isDriven) {
  private static final Map<String, Method> STEPS =
      Arrays.stream(AbstractPlatformTransactionManager.class.getDeclaredMethods())
          .filter(step -> Modifier.isProtected(step.getModifiers()))
          .filter(step -> !Modifier.isFinal(step.getModifiers()))
          .collect(Collectors.toMap(Method::getName, Function.identity()));

  private static final Set<String> PLAIN =
      Set.of(
          "org.springframework.jdbc.datasource.DataSourceTransactionManager",
          "org.springframework.jdbc.support.JdbcTransactionManager",
          CovenantAutoConfiguration.JPA);

  static {
    STEPS.values().forEach(ReflectionUtils::makeAccessible);
  }

  /**
   * Whether it is known to do nothing but open and close sessions, so that steps may be left out.
   */
  boolean isPlain() {
    return PLAIN.contains(own.getClass().getName());
  }

  boolean hasEntities() {
    return Proxies.is(resource, "jakarta.persistence.EntityManagerFactory");
  }

  /** The manager's object for what the thread has bound now. */
  Object transaction() {
    return step("doGetTransaction");
  }

  Object step(String name, Object... arguments) {
    return ReflectionUtils.invokeMethod(STEPS.get(name), own, arguments);
  }

  /** The status of a method that has begun a transaction of the manager. */
  static DefaultTransactionStatus status(Object transaction, TransactionDefinition definition) {
    return new DefaultTransactionStatus(
        definition.getName(), transaction, true, true, false, definition.isReadOnly(), false, null);
  }

  /**
   * The bean that takes the manager's place. It has the same class, because applications inject it
   * by that. Spring's public methods are final, so a proxy could not pass them on. They run on a
   * copy of the manager's settings instead, and call the template methods of {@code ours}.
   */
  AbstractPlatformTransactionManager standIn(SpringTransactions ours) {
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
          Method step = STEPS.get(method.getName());
          return step != null && Arrays.equals(step.getParameterTypes(), method.getParameterTypes())
              ? AopUtils.invokeJoinpointUsingReflection(ours, step, arguments)
              : AopUtils.invokeJoinpointUsingReflection(own, method, arguments);
        };
    ((Factory) standIn).setCallbacks(new Callback[] {calls});
    return (AbstractPlatformTransactionManager) standIn;
  }
}
