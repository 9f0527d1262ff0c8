package covenant.spring;

import covenant.jta.Covenant;
import covenant.jta.CovenantDataSource;
import covenant.spring.core.RawPools;
import covenant.spring.core.Routes;
import java.util.Collection;
import java.util.List;
import java.util.function.Predicate;
import javax.sql.DataSource;
import org.springframework.aop.scope.ScopedProxyUtils;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.context.ApplicationContext;
import org.springframework.transaction.PlatformTransactionManager;

/** Stops an application in which {@code @Transactional} would look atomic, and would not be. */
final class StartUpChecks implements SmartInitializingSingleton {
  private final ApplicationContext context;

  StartUpChecks(ApplicationContext context) {
    this.context = context;
  }

  @Override
  public void afterSingletonsInstantiated() {
    var dataSources = context.getBeansOfType(DataSource.class);
    Covenant covenant = context.getBean(Covenant.class);
    Collection<CovenantDataSource> ours = covenant.dataSources();
    Wiring wiring = context.getBean(Wiring.class);
    if (ours.isEmpty() && (wiring.broker() == null || !dataSources.isEmpty())) {
      if (dataSources.isEmpty() && Wiring.namesOwnPools(context.getEnvironment())) {
        // A test has left out the database.
        return;
      }
      throw new IllegalStateException(
          "Covenant has no database; set covenant.primary to a name for the application's database,"
              + " which is also the name of its agent");
    }
    List<String> names = ours.stream().map(CovenantDataSource::name).toList();
    checkNamed("covenant.keys-in", context.getBean(CovenantProperties.class).keysIn(), names);
    wiring.xa().forEach(name -> checkNamed("a name in covenant.xa", name, names));
    if (context.getBeansOfType(PlatformTransactionManager.class).values().stream()
        .noneMatch(context.getBean(OwnManagers.class)::isOurs)) {
      throw new IllegalStateException(
          "another transaction manager has replaced Covenant's, so the databases would commit"
              + " separately; remove that bean or its starter");
    }
    OwnPools named = context.getBean(OwnPools.class);
    dataSources.forEach((name, bean) -> {
      if (wiring.outside().contains(name) || ScopedProxyUtils.isScopedTarget(name)) {
        RawPools.allow(bean);
        return;
      }
      // The beans behind a router or a proxy get a check of their own.
      Predicate<DataSource> isKnown =
          pool ->
              Routes.isOurs(pool)
                  || named.isOutside(pool)
                  || (pool != bean && dataSources.containsValue(pool));
      if (ours.stream().noneMatch(source -> bean == source.pool()) && !leadsOnlyTo(bean, isKnown)) {
        throw refusal(name, bean);
      }
    });
    covenant.connectInBackground();
  }

  private static boolean leadsOnlyTo(DataSource source, Predicate<DataSource> isAllowed) {
    List<DataSource> pools = Routes.poolsOf(source);
    return !pools.isEmpty() && pools.stream().allMatch(isAllowed);
  }

  private static IllegalStateException refusal(String name, DataSource bean) {
    String cure =
        Routes.routerIn(bean) != null
            ? Routes.routerIn(bean).cure(name)
            : "name it with covenant.beans.NAME=%s, or allow that with covenant.outside=%1$s"
                .formatted(name);
    if (Routes.unknownIn(bean).contains(bean)) {
      cure += ". If it is a router over named pools, add it to covenant.routers";
    }
    return new IllegalStateException(
        "the statements of the data source %s would take effect at once, even inside a transaction; %s"
            .formatted(name, cure));
  }

  static void checkNamed(String property, String value, Collection<String> databases) {
    if (value != null && !databases.contains(value)) {
      throw new IllegalStateException(property + " is '" + value + "'; give one of " + databases);
    }
  }
}
