package covenant.spring;

import covenant.spring.core.Proxies;
import java.sql.Connection;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;
import javax.sql.DataSource;
import liquibase.integration.spring.SpringLiquibase;
import org.flywaydb.core.Flyway;
import org.flywaydb.core.api.configuration.Configuration;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.jdbc.core.ConnectionCallback;
import org.springframework.jdbc.core.JdbcTemplate;

/** Keeps migration tools and the agent's tables apart. In MySQL and MariaDB they share a schema. */
final class Migrations {
  private static final List<String> AGENT_TABLES =
      List.of(
          "covenant_identity",
          "covenant_key",
          "covenant_mark",
          "covenant_proof",
          "covenant_session");
  private static final String AGENT_SCHEMA = "covenant_agent";

  /**
   * Whatever makes Flyway call a schema non-empty. Views count as tables, and triggers need one.
   */
  private static final String OBJECTS =
      "SELECT table_name FROM information_schema.tables WHERE table_schema = ? UNION ALL SELECT"
          + " routine_name FROM information_schema.routines WHERE routine_schema = ?";

  private Migrations() {}

  /** The names in these schemas of MySQL or MariaDB, or null for another product. */
  private static List<String> objectsIn(DataSource source, List<String> schemas) {
    JdbcTemplate jdbc = new JdbcTemplate(source);
    String product =
        jdbc.execute((ConnectionCallback<String>) to -> to.getMetaData().getDatabaseProductName());
    if (!List.of("MySQL", "MariaDB").contains(product)) {
      return null;
    }
    return (schemas.isEmpty() ? Stream.of(jdbc.execute(Connection::getCatalog)) : schemas.stream())
        .flatMap(schema -> jdbc.queryForList(OBJECTS, String.class, schema, schema).stream())
        .toList();
  }

  private static void refuseToDrop(String tool, DataSource source, List<String> schemas) {
    List<String> objects = objectsIn(source, schemas);
    if (objects == null
        ? schemas.contains(AGENT_SCHEMA)
        : objects.stream().anyMatch(AGENT_TABLES::contains)) {
      throw new IllegalStateException(
          tool
              + " would drop the tables of Covenant's agent, with the keys that have taken effect;"
              + " drop only your own tables, or use a database without an agent");
    }
  }

  static final class OfFlyway implements BeanPostProcessor {
    /** This comes before the bean's init method, which may be migrate. */
    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
      if (!(bean instanceof Flyway flyway)) {
        return bean;
      }
      return Proxies.around(
          flyway,
          call -> {
            if (call.getMethod().getName().equals("migrate")) {
              beginHistory(flyway.getConfiguration());
            } else if (call.getMethod().getName().equals("clean")) {
              Configuration settings = flyway.getConfiguration();
              refuseToDrop("Flyway's clean", settings.getDataSource(), schemasOf(settings));
            }
            return call.proceed();
          });
    }

    private static List<String> schemasOf(Configuration settings) {
      return Stream.concat(
              Arrays.stream(settings.getSchemas()), Stream.ofNullable(settings.getDefaultSchema()))
          .toList();
    }

    /**
     * Creates an empty history in a schema that has only the agent's tables. Flyway would refuse
     * that schema, or give it a baseline and skip the first migration.
     */
    private static void beginHistory(Configuration settings) {
      List<String> objects = objectsIn(settings.getDataSource(), schemasOf(settings));
      if (objects != null && !objects.isEmpty() && AGENT_TABLES.containsAll(objects)) {
        // It knows no migration, so it skips none.
        Flyway.configure(settings.getClassLoader())
            .dataSource(settings.getDataSource())
            .schemas(settings.getSchemas())
            .defaultSchema(settings.getDefaultSchema())
            .createSchemas(settings.isCreateSchemas())
            .table(settings.getTable())
            .tablespace(settings.getTablespace())
            .skipDefaultResolvers(true)
            .skipDefaultCallbacks(true)
            .skipExecutingMigrations(true)
            .load()
            .migrate();
      }
    }
  }

  static final class OfLiquibase implements BeanPostProcessor {
    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
      if (bean instanceof SpringLiquibase liquibase && liquibase.isDropFirst()) {
        refuseToDrop(
            "Liquibase's drop-first",
            Objects.requireNonNull(liquibase.getDataSource(), "Liquibase's data source"),
            Stream.ofNullable(liquibase.getDefaultSchema()).toList());
      }
      return bean;
    }
  }
}
