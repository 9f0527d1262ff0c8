package covenant.spring;

import covenant.jta.Covenant;
import covenant.jta.CovenantDataSource;
import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.DynamicRouter;
import covenant.spring.core.Proxies;
import covenant.spring.core.RawPools;
import covenant.spring.core.Router;
import covenant.spring.core.Routes;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Predicate;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.springframework.aop.scope.ScopedProxyUtils;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.AbstractBeanDefinition;
import org.springframework.beans.factory.support.BeanDefinitionRegistry;
import org.springframework.beans.factory.support.BeanDefinitionRegistryPostProcessor;
import org.springframework.beans.factory.support.DefaultListableBeanFactory;
import org.springframework.core.Ordered;
import org.springframework.core.env.Environment;
import org.springframework.jdbc.datasource.DelegatingDataSource;

/**
 * Makes the DataSource beans that the properties name take part in transactions. Spring Boot or the
 * application still builds them, so all their settings apply.
 */
final class OwnPools implements BeanDefinitionRegistryPostProcessor, BeanPostProcessor, Ordered {
  private static final String IS_ROUTER =
      "the bean %s of the database %s is a router, whose pools would share one connection; %s";

  private final ConfigurableListableBeanFactory beans;
  private final CovenantProperties properties;
  private final Wiring wiring;
  private final Environment environment;
  private final Set<DataSource> seen = ConcurrentHashMap.newKeySet();
  private final Set<DataSource> outside = ConcurrentHashMap.newKeySet();
  private final Map<String, String> databaseByBean = new HashMap<>();

  /** Null unless only covenant.primary makes a bean primary. */
  private String madePrimary;

  OwnPools(ConfigurableListableBeanFactory beans, Environment environment) {
    this.beans = beans;
    this.environment = environment;
    this.properties = Wiring.properties(environment);
    this.wiring = Wiring.of(environment);
  }

  /** This is after the configuration classes, and before a test slice replaces the database. */
  @Override
  public int getOrder() {
    return HIGHEST_PRECEDENCE;
  }

  @Override
  public void postProcessBeanDefinitionRegistry(BeanDefinitionRegistry registry) {
    List<String> pools =
        Arrays.stream(beans.getBeanNamesForType(DataSource.class, true, false))
            .filter(bean ->
                beans.containsBeanDefinition(bean) && !ScopedProxyUtils.isScopedTarget(bean))
            .toList();
    properties.databases().keySet().forEach(name -> name(DatabaseBeans.poolOf(name), name));
    wiring
        .beans()
        .forEach((name, bean) -> {
          StartUpChecks.checkNamed("covenant.beans." + name, beanIn(bean), pools);
          name(bean, name);
        });
    wiring
        .pools()
        .forEach(bean -> StartUpChecks.checkNamed("a name in covenant.pools", bean, pools));
    wiring
        .routers()
        .forEach(bean -> StartUpChecks.checkNamed("a name in covenant.routers", bean, pools));
    String primary = properties.primary();
    List<String> unnamed = pools.stream().filter(one -> !databaseByBean.containsKey(one)).toList();
    if (primary != null && !databaseByBean.containsValue(primary) && !unnamed.isEmpty()) {
      name(primaryOf(unnamed), primary);
    }
    if (databaseByBean.containsValue(primary)
        && pools.stream().noneMatch(bean -> beans.getBeanDefinition(bean).isPrimary())) {
      madePrimary = beanIn(nameOf(primary));
      beans.getBeanDefinition(madePrimary).setPrimary(true);
    }
  }

  private void name(String bean, String database) {
    if (databaseByBean.containsValue(database) || databaseByBean.containsKey(bean)) {
      throw new IllegalStateException(
          ("covenant.beans.%s names a database or a bean that is named already; remove one of the"
                  + " two")
              .formatted(database));
    }
    databaseByBean.put(bean, database);
  }

  private String primaryOf(List<String> pools) {
    List<String> found =
        pools.stream().filter(bean -> beans.getBeanDefinition(bean).isPrimary()).toList();
    if (found.isEmpty()) {
      found =
          pools.stream()
              .filter(bean ->
                  beans.getBeanDefinition(bean) instanceof AbstractBeanDefinition definition
                      && definition.isDefaultCandidate())
              .toList();
    }
    if (found.size() != 1) {
      throw new IllegalStateException(
          "covenant.primary is '%s'; name its bean, one of %s, with covenant.beans.%1$s"
              .formatted(properties.primary(), pools));
    }
    return found.get(0);
  }

  @Override
  public void postProcessBeanFactory(ConfigurableListableBeanFactory unused) {
    if (Wiring.namesOwnPools(environment)) {
      Qualifiers.add((DefaultListableBeanFactory) beans, databaseByBean, madePrimary);
    }
  }

  /** The data source of a database. */
  DataSource sourceOf(String database) {
    String named = nameOf(database);
    DataSource bean = beans.getBean(beanIn(named), DataSource.class);
    return named.equals(beanIn(named))
        ? bean
        : Routes.routerIn(bean).poolsIn(beanIn(named)).get(named);
  }

  private String nameOf(String database) {
    return databaseByBean.keySet().stream()
        .filter(bean -> databaseByBean.get(bean).equals(database))
        .findFirst()
        .orElseThrow(() ->
            new IllegalStateException("the database " + database + " has no DataSource bean"));
  }

  /** The bean in a name, which may be BEAN/KEY. */
  private String beanIn(String named) {
    return beans.containsBeanDefinition(named) ? named : named.split("/", 2)[0];
  }

  /** Whether the application has allowed this pool of a router. */
  boolean isOutside(DataSource pool) {
    return outside.contains(pool);
  }

  @Override
  public Object postProcessAfterInitialization(Object bean, String name) {
    if (!(bean instanceof DataSource pool)) {
      return bean;
    }
    seen.add(pool);
    if (wiring.outside().contains(name) || ScopedProxyUtils.isScopedTarget(name)) {
      // A transaction may use it before the checks at the end of the start, and a refresh makes it
      // anew.
      RawPools.allow(pool);
    }
    String database = databaseByBean.get(name);
    if (wiring.routers().contains(name) && Routes.routerIn(pool) == null) {
      if (database != null) {
        throw new IllegalStateException(
            IS_ROUTER.formatted(
                name, database, "name the bean of each pool with covenant.beans.NAME"));
      }
      return Proxies.around(pool, (Proxies.OfRouter) call -> call.proceed());
    }
    // A router that is outside may get its pools only after the start.
    List<DataSource> unknown =
        wiring.outside().contains(name)
            ? List.of()
            : Routes.unknownIn(pool).stream()
                .filter(one -> one == pool || !seen.contains(one))
                .toList();
    nameTargets(name, pool);
    if (!unknown.isEmpty() && (database != null || Routes.reachesCovenant(pool))) {
      checkDeclared(name, unknown.get(0));
    }
    if (database == null || Routes.takesPart(pool)) {
      return Routes.routerIn(pool) instanceof DynamicRouter && Routes.reachesCovenant(pool)
          ? follow(name, pool)
          : bean;
    }
    if (Routes.poolsOf(pool).size() > 1 || Routes.routerIn(pool) instanceof DynamicRouter) {
      throw new IllegalStateException(
          IS_ROUTER.formatted(name, database, Routes.routerIn(pool).cure(name)));
    }
    return wrap(database, pool);
  }

  /** Makes the dynamic router that a bean is or wraps follow its annotations. */
  private DataSource follow(String bean, DataSource source) {
    if (source instanceof DelegatingDataSource wrapper) {
      if (!seen.contains(wrapper.getTargetDataSource())) {
        wrapper.setTargetDataSource(follow(bean, wrapper.getTargetDataSource()));
      }
      return source;
    }
    DynamicRouter router = (DynamicRouter) Routes.routerIn(source);
    Predicate<DataSource> isOutside =
        one ->
            wiring.outside().contains(bean)
                || seen.contains(one)
                || outside.containsAll(Routes.poolsOf(one));
    DataSource following =
        router.following(source, beans.getBean(CovenantTransactionManager.class), isOutside);
    seen.add(following);
    return following;
  }

  private void checkDeclared(String bean, DataSource unknown) {
    if (!wiring.pools().contains(bean) && !ScopedProxyUtils.isScopedTarget(bean)) {
      String why =
          "the starter does not know the %s of the bean %s. If it leads to one database, add the bean"
              + " to covenant.pools. If it is a router, add it to covenant.routers, and name the bean"
              + " of each pool with covenant.beans.NAME";
      throw new IllegalStateException(why.formatted(unknown.getClass().getName(), bean));
    }
  }

  /** The names of the form BEAN/KEY. */
  private List<String> targetsIn(String bean) {
    return Stream.concat(databaseByBean.keySet().stream(), wiring.outside().stream())
        .filter(named -> !named.equals(bean) && beanIn(named).equals(bean))
        .toList();
  }

  private void nameTargets(String bean, DataSource source) {
    for (String named : targetsIn(bean)) {
      Router router = Routes.routerIn(source);
      Map<String, DataSource> byName = router == null ? Map.of() : router.poolsIn(bean);
      String database = databaseByBean.get(named);
      StartUpChecks.checkNamed(
          database == null ? "a name in covenant.outside" : "covenant.beans." + database,
          named,
          router == null ? List.of(bean) : byName.keySet());
      DataSource pool = byName.get(named);
      if (database == null) {
        outside.addAll(Routes.poolsOf(pool));
        Routes.poolsOf(pool).forEach(RawPools::allow);
      } else if (Routes.isOurs(pool) || seen.contains(pool)) {
        throw new IllegalStateException(
            "covenant.beans.%s is '%s', which is a bean or is named already; name a pool once, by its own bean if it has one"
                .formatted(database, named));
      } else {
        router.replace(pool, (DataSource) wrap(database, pool));
      }
    }
  }

  private Object wrap(String database, DataSource pool) {
    Covenant covenant = beans.getBean(Covenant.class);
    CovenantDataSource ours = XaPools.add(covenant, wiring, database, pool);
    return Proxies.around(
        pool,
        (Proxies.OfPool)
            call -> {
              Object[] arguments = call.getArguments();
              return switch (call.getMethod().getName()) {
                case "getConnection" ->
                    arguments.length == 0
                        ? ours.getConnection()
                        : AopUtils.invokeJoinpointUsingReflection(
                            ours,
                            CovenantDataSource.class.getMethod(
                                "getConnection", call.getMethod().getParameterTypes()),
                            arguments);
                case "createConnectionBuilder" -> ours.createConnectionBuilder();
                case "unwrap" -> arguments[0] == CovenantDataSource.class ? ours : call.proceed();
                case "isWrapperFor" ->
                    arguments[0] == CovenantDataSource.class ? true : call.proceed();
                default -> call.proceed();
              };
            });
  }
}
