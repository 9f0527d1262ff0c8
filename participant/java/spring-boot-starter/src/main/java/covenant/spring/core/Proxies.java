package covenant.spring.core;

import java.lang.reflect.Modifier;
import java.util.Arrays;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.util.ClassUtils;

/** Intercepts the calls to a bean of the application. */
public final class Proxies {
  private Proxies() {}

  /** The proxy keeps the bean's class if it can, because the application may inject it by that. */
  public static Object around(Object bean, MethodInterceptor interceptor) {
    ProxyFactory proxy = new ProxyFactory(bean);
    int modifiers = bean.getClass().getModifiers();
    proxy.setProxyTargetClass(Modifier.isPublic(modifiers) && !Modifier.isFinal(modifiers));
    proxy.addAdvice(interceptor);
    return proxy.getProxy();
  }

  /** Marks the advice of a pool that takes part in transactions. */
  public interface OfPool extends MethodInterceptor {}

  /** Marks a router of an unknown kind, which covenant.routers names. */
  public interface OfRouter extends MethodInterceptor {}

  static boolean has(Object bean, Class<?> advice) {
    return bean instanceof Advised proxy
        && Arrays.stream(proxy.getAdvisors()).anyMatch(one -> advice.isInstance(one.getAdvice()));
  }

  /** It goes by name, because the application may not have that library. */
  public static boolean is(Object bean, String type) {
    return ClassUtils.getAllInterfacesAsSet(bean).stream().anyMatch(one -> is(one, type));
  }

  private static boolean is(Class<?> one, String type) {
    return one.getName().equals(type)
        || Arrays.stream(one.getInterfaces()).anyMatch(parent -> is(parent, type));
  }
}
