package covenant.spring;

import static org.assertj.core.api.Assertions.assertThat;

import com.zaxxer.hikari.HikariDataSource;
import covenant.jta.Covenant;
import covenant.testing.Servers;
import jakarta.persistence.EntityManagerFactory;
import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.hibernate.Session;
import org.hibernate.SessionFactory;
import org.hibernate.engine.jdbc.connections.spi.AbstractDataSourceBasedMultiTenantConnectionProviderImpl;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;

/** Hibernate chooses a schema when it takes a connection, and resets it only after the commit. */
class HibernateTenantsTest {
  private static final String SCHEMA = "SELECT current_schema";

  static class Schemas extends AbstractDataSourceBasedMultiTenantConnectionProviderImpl<String> {
    private static final long serialVersionUID = 1;
    private final transient DataSource source;

    Schemas(DataSource source) {
      this.source = source;
    }

    @Override
    protected DataSource selectAnyDataSource() {
      return source;
    }

    @Override
    protected DataSource selectDataSource(String tenant) {
      return source;
    }

    @Override
    public Connection getConnection(String tenant) throws SQLException {
      Connection connection = source.getConnection();
      connection.createStatement().execute("SET search_path = " + tenant);
      return connection;
    }

    @Override
    public void releaseConnection(String tenant, Connection connection) throws SQLException {
      try (connection) {
        connection.createStatement().execute("RESET search_path");
      }
    }
  }

  static class Application {
    @Bean
    DataSource pool() {
      var pool = new HikariDataSource();
      pool.setJdbcUrl(Servers.jdbcUrl("ORDERS_URL"));
      pool.setMaximumPoolSize(1);
      return pool;
    }

    @Bean
    LocalContainerEntityManagerFactoryBean entities(DataSource pool) {
      var factory = new OpenInViewTest.Entities().entities(pool);
      factory
          .getJpaPropertyMap()
          .put("hibernate.multi_tenant_connection_provider", new Schemas(pool));
      return factory;
    }

    @Bean
    JpaTransactionManager manager(EntityManagerFactory factory) {
      return new JpaTransactionManager(factory);
    }
  }

  private static Session open(SessionFactory factory, Object tenant) {
    return factory.withOptions().tenantIdentifier(tenant).openSession();
  }

  private static void check(Session session) {
    assertThat(session.createNativeQuery(SCHEMA, String.class).getSingleResult())
        .isEqualTo(session.getTenantIdentifierValue());
  }

  @Test
  void eachSessionKeepsItsTenantAndThePoolGetsNone() {
    new ApplicationContextRunner()
        .withConfiguration(AutoConfigurations.of(CovenantAutoConfiguration.class))
        .withUserConfiguration(Application.class)
        .withPropertyValues(
            "covenant.endpoint=" + Servers.variable("COVENANT_ENDPOINT"),
            "covenant.mode=local",
            "covenant.primary=orders")
        .run(context -> {
          var factory = context.getBean(EntityManagerFactory.class).unwrap(SessionFactory.class);
          var jdbc = new JdbcTemplate(context.getBean(DataSource.class));
          try (Session first = open(factory, "pg_catalog")) {
            context
                .getBean(Covenant.class)
                .run(
                    null,
                    tx -> {
                      check(first);
                      try (Session second = open(factory, "information_schema")) {
                        check(second);
                      }
                      check(first);
                      return null;
                    });
            assertThat(jdbc.queryForObject(SCHEMA, String.class)).isEqualTo("public");
            check(first);
          }
          assertThat(jdbc.queryForObject(SCHEMA, String.class)).isEqualTo("public");
        });
  }
}
