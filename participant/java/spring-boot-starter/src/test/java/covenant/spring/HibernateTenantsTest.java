package covenant.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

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
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;

/** Hibernate chooses a schema when it takes a connection, and resets it when it gives that back. */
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

  private static Void check(Session session) {
    assertThat(session.createNativeQuery(SCHEMA, String.class).getSingleResult())
        .isEqualTo(session.getTenantIdentifierValue());
    return null;
  }

  @ParameterizedTest
  @ValueSource(strings = {"local", "jta"})
  void oneTenantPassesTwoAreRefusedAndThePoolGetsNone(String mode) {
    new ApplicationContextRunner()
        .withConfiguration(AutoConfigurations.of(CovenantAutoConfiguration.class))
        .withUserConfiguration(Application.class)
        .withPropertyValues(
            "covenant.endpoint=" + Servers.endpoint(),
            "covenant.mode=" + mode,
            "covenant.primary=orders")
        .run(context -> {
          var factory = context.getBean(EntityManagerFactory.class).unwrap(SessionFactory.class);
          var jdbc = new JdbcTemplate(context.getBean(DataSource.class));
          Covenant covenant = context.getBean(Covenant.class);
          for (int twice = 0; twice < 2; twice++) {
            covenant.run(null, tx -> visit(factory, "pg_catalog", "pg_catalog"));
          }
          assertThatThrownBy(() ->
                  covenant.run(null, tx -> visit(factory, "pg_catalog", "information_schema")))
              .hasStackTraceContaining(
                  "search_path is 'information_schema', but earlier work had 'pg_catalog'");
          assertThat(jdbc.queryForObject(SCHEMA, String.class)).isEqualTo("public");
          try (Session held = open(factory, "pg_catalog")) {
            covenant.run(null, tx -> check(held));
            check(held);
          }
          assertThat(jdbc.queryForObject(SCHEMA, String.class)).isEqualTo("public");
        });
  }

  private static Void visit(SessionFactory factory, String... tenants) {
    for (String tenant : tenants) {
      try (Session session = open(factory, tenant)) {
        check(session);
        check(session);
      }
    }
    return null;
  }
}
