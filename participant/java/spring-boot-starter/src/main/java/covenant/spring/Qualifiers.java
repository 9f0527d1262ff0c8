package covenant.spring;

import covenant.spring.core.Proxies;
import java.util.Map;
import org.springframework.beans.factory.config.BeanDefinitionHolder;
import org.springframework.beans.factory.config.DependencyDescriptor;
import org.springframework.beans.factory.support.AutowireCandidateResolver;
import org.springframework.beans.factory.support.DefaultListableBeanFactory;
import org.springframework.util.ObjectUtils;

/**
 * Lets {@code @Qualifier} find a pool by its database's name too. A qualifier in the definition
 * would hide those that the bean has, and an alias may be the name of another bean.
 */
final class Qualifiers {
  private Qualifiers() {}

  /**
   * @param madePrimary the pool that is primary only by covenant.primary, or null
   */
  static void add(
      DefaultListableBeanFactory beans, Map<String, String> databaseByBean, String madePrimary) {
    beans.setAutowireCandidateResolver(
        (AutowireCandidateResolver)
            Proxies.around(
                beans.getAutowireCandidateResolver(),
                call -> {
                  Object[] arguments = call.getArguments();
                  if (!call.getMethod().getName().equals("isAutowireCandidate")
                      || !(arguments[0] instanceof BeanDefinitionHolder bean)
                      || !databaseByBean.containsKey(bean.getBeanName())) {
                    return call.proceed();
                  }
                  if (bean.getBeanName().equals(madePrimary)
                      && namesAnother(beans, (DependencyDescriptor) arguments[1], madePrimary)) {
                    return false;
                  }
                  String database = databaseByBean.get(bean.getBeanName());
                  arguments[0] =
                      new BeanDefinitionHolder(
                          bean.getBeanDefinition(),
                          bean.getBeanName(),
                          ObjectUtils.addObjectToArray(bean.getAliases(), database));
                  return call.proceed();
                }));
  }

  /** Spring prefers a primary bean to the one whose name a parameter or a field has. */
  private static boolean namesAnother(
      DefaultListableBeanFactory beans, DependencyDescriptor place, String primary) {
    String name = place.getDependencyName();
    return name != null
        && !beans.getAutowireCandidateResolver().hasQualifier(place)
        && beans.containsBean(name)
        && !beans.canonicalName(name).equals(primary)
        && beans.isTypeMatch(name, place.getDependencyType());
  }
}
