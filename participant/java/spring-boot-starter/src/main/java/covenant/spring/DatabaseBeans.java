package covenant.spring;

import covenant.jta.Covenant;
import java.util.LinkedHashSet;
import java.util.Set;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.AutowireCandidateQualifier;
import org.springframework.beans.factory.support.BeanDefinitionRegistry;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.context.annotation.ImportBeanDefinitionRegistrar;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotationMetadata;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.core.simple.JdbcClient;

/**
 * Defines NAMEJdbcTemplate and NAMEJdbcClient for each database, and NAMEDataSource for each one
 * with a URL, all with the qualifier NAME. It runs before Spring Boot's conditions look for those.
 */
final class DatabaseBeans implements ImportBeanDefinitionRegistrar {
  private final CovenantProperties properties;
  private final Environment environment;
  private final BeanFactory beans;

  DatabaseBeans(Environment environment, BeanFactory beans) {
    this.properties = Wiring.properties(environment);
    this.environment = environment;
    this.beans = beans;
  }

  static String poolOf(String database) {
    return database + DataSource.class.getSimpleName();
  }

  @Override
  public void registerBeanDefinitions(
      AnnotationMetadata metadata, BeanDefinitionRegistry registry) {
    Set<String> names = new LinkedHashSet<>(properties.databases().keySet());
    checkFirstDatabase(names);
    for (String name : names) {
      define(
          registry, name, DataSource.class, () -> beans.getBean(Covenant.class).dataSource(name));
    }
    names.addAll(Wiring.of(environment).beans().keySet());
    if (properties.primary() != null) {
      names.add(properties.primary());
    }
    for (String name : names) {
      Supplier<JdbcTemplate> template =
          () -> new JdbcTemplate(beans.getBean(OwnPools.class).sourceOf(name));
      define(registry, name, JdbcTemplate.class, template);
      define(
          registry,
          name,
          JdbcClient.class,
          () -> JdbcClient.create(beans.getBean(name + "JdbcTemplate", JdbcTemplate.class)));
    }
  }

  private void checkFirstDatabase(Set<String> withUrl) {
    if (!withUrl.isEmpty()
        && !Wiring.namesOwnPools(environment)
        && environment.containsProperty("spring.datasource.url")) {
      throw new IllegalStateException(
          "the database of spring.datasource.url has no name; set covenant.primary to the name of"
              + " its agent, and give that name no covenant.databases.NAME.url");
    }
  }

  private <T> void define(
      BeanDefinitionRegistry registry, String database, Class<T> type, Supplier<T> make) {
    String name = database + type.getSimpleName();
    boolean hasUrl = properties.databases().containsKey(database);
    if (!hasUrl && registry.containsBeanDefinition(name)) {
      return;
    }
    RootBeanDefinition definition = new RootBeanDefinition(type, make);
    definition.addQualifier(new AutowireCandidateQualifier(Qualifier.class, database));
    definition.setPrimary(hasUrl && database.equals(properties.primary()));
    // Spring Boot overlooks such a bean, and so still defines the application's existing ones.
    definition.setDefaultCandidate(definition.isPrimary() || !Wiring.namesOwnPools(environment));
    // A bean of the application may have the same qualifier.
    definition.setFallback(!hasUrl);
    // A test may leave out the application's own data source.
    definition.setLazyInit(!hasUrl);
    definition.setAttribute(DatabaseBeans.class.getName(), database);
    // Whatever uses a database is then closed before its pool.
    definition.setDependsOn(CovenantAutoConfiguration.COVENANT);
    registry.registerBeanDefinition(name, definition);
  }

  /** Whether a test has put another data source in the place of this database's. */
  static boolean isReplaced(ConfigurableListableBeanFactory beans, String database) {
    return !beans.getBeanDefinition(poolOf(database)).hasAttribute(DatabaseBeans.class.getName());
  }
}
