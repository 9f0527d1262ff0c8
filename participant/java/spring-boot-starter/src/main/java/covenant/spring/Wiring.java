package covenant.spring;

import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.BindContext;
import org.springframework.boot.context.properties.bind.BindHandler;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.boot.context.properties.source.ConfigurationPropertyName;
import org.springframework.boot.context.properties.source.ConfigurationPropertySources;
import org.springframework.boot.context.properties.source.IterableConfigurationPropertySource;
import org.springframework.core.env.Environment;
import org.springframework.core.env.SystemEnvironmentPropertySource;

/**
 * The properties that say which of the application's own beans take part in transactions.
 *
 * @param mode With 'local', the application keeps Spring's transaction managers. With 'jta', it
 *     gets a JtaTransactionManager, as with Narayana. It is required unless the starter makes all
 *     pools.
 * @param beans The names of existing DataSource beans, each under the name of its agent. A pool
 *     that exists only inside a router is named as BEAN/KEY.
 * @param outside What may take effect at once, even inside a transaction: the names of DataSource
 *     beans, and 'jms', 'kafka' or 'rabbit'.
 * @param pools DataSource beans of a kind that the starter does not know, each of which leads to
 *     one database.
 * @param routers DataSource beans of a kind that the starter does not know, which choose among
 *     named pools.
 * @param xa The databases that have no agent, and take part through their XADataSource.
 * @param broker A name for the JMS broker that Spring Boot configures, which then takes part
 *     through XA. All replicas must give the same one.
 * @param brokerPool Settings of the broker's JmsPoolXAConnectionFactory, such as max-connections.
 * @param sameSettings The databases whose DataSource gives all connections of a transaction the
 *     same schema, role and variables, so that it is not asked for each.
 */
@ConfigurationProperties(CovenantProperties.PREFIX)
record Wiring(
    ModeSelector.Choice mode,
    @DefaultValue Map<String, String> beans,
    @DefaultValue Set<String> outside,
    @DefaultValue Set<String> pools,
    @DefaultValue Set<String> routers,
    @DefaultValue Set<String> xa,
    String broker,
    Map<String, String> brokerPool,
    @DefaultValue Set<String> sameSettings) {
  static Wiring of(Environment environment) {
    return Binder.get(environment).bindOrCreate(CovenantProperties.PREFIX, Wiring.class);
  }

  static CovenantProperties properties(Environment environment) {
    return Binder.get(environment)
        .bindOrCreate(CovenantProperties.PREFIX, CovenantProperties.class);
  }

  /**
   * Refuses a property that neither record knows. Spring Boot's own check needs a single class for
   * the prefix. The environment's variables are left out, because the command shares their prefix.
   */
  static void checkNames(Environment environment) {
    Set<ConfigurationPropertyName> known = new HashSet<>();
    BindHandler noting =
        new BindHandler() {
          @Override
          public <T> Bindable<T> onStart(
              ConfigurationPropertyName name, Bindable<T> target, BindContext context) {
            known.add(name);
            return target;
          }
        };
    var prefix = ConfigurationPropertyName.of(CovenantProperties.PREFIX);
    Binder.get(environment).bind(prefix, Bindable.of(Wiring.class), noting);
    Binder.get(environment).bind(prefix, Bindable.of(CovenantProperties.class), noting);
    Set<ConfigurationPropertyName> unknown = new TreeSet<>();
    for (var source : ConfigurationPropertySources.get(environment)) {
      if (source instanceof IterableConfigurationPropertySource names
          && !(source.getUnderlyingSource() instanceof SystemEnvironmentPropertySource)) {
        names.stream().filter(prefix::isAncestorOf).forEach(unknown::add);
      }
    }
    // The elements of a list are not read if another source overrides it.
    unknown.removeIf(name ->
        known.contains(name) || (name.isLastElementIndexed() && known.contains(name.getParent())));
    if (!unknown.isEmpty()) {
      throw new IllegalStateException(
          "Covenant does not know the properties " + unknown + "; correct or remove them");
    }
  }

  /** Whether the application has given its existing pools to Covenant. */
  static boolean namesOwnPools(Environment environment) {
    CovenantProperties properties = properties(environment);
    return !of(environment).beans.isEmpty()
        || (properties.primary() != null
            && !properties.databases().containsKey(properties.primary()));
  }
}
