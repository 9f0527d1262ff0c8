package covenant.spring;

import covenant.jta.ConnectionSettings;
import java.util.Map;
import java.util.Set;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.core.env.Environment;

/**
 * The properties that say which of the application's own beans take part in transactions.
 *
 * @param mode With 'local', the application keeps Spring's transaction managers. With 'jta', it
 *     gets a JtaTransactionManager, as with Narayana.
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
 * @param connectionSettings With 'separate', each connection of a transaction keeps the schema,
 *     role and variables that it has set. 'strict' also refuses a commit whose deferred triggers
 *     cannot get them. With 'shared', what any connection sets holds for all.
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
    @DefaultValue("separate") ConnectionSettings connectionSettings) {
  static Wiring of(Environment environment) {
    return Binder.get(environment).bindOrCreate(CovenantProperties.PREFIX, Wiring.class);
  }

  static CovenantProperties properties(Environment environment) {
    return Binder.get(environment)
        .bindOrCreate(CovenantProperties.PREFIX, CovenantProperties.class);
  }

  /** Whether the application has given its existing pools to Covenant. */
  static boolean namesOwnPools(Environment environment) {
    CovenantProperties properties = properties(environment);
    return !of(environment).beans.isEmpty()
        || (properties.primary() != null
            && !properties.databases().containsKey(properties.primary()));
  }
}
