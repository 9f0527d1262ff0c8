package covenant.spring.local;

import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.Mode;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Map;
import java.util.Objects;
import javax.sql.DataSource;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.orm.jpa.DefaultJpaDialect;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;

/** Keeps the local transactions of each factory, and makes its entity managers join Covenant's. */
record LocalFactories(CovenantTransactionManager transactions) implements Mode.Factories {
  private static final String NO_AUTO_COMMIT = "hibernate.connection.provider_disables_autocommit";

  @Override
  public void beforeBuild(LocalContainerEntityManagerFactoryBean factory) {
    if (factory.getDataSource() instanceof TransactionAwareDataSourceProxy aware) {
      // Hibernate's connections join anyway, and it must not end those that Spring has bound.
      factory.setDataSource(aware.getTargetDataSource());
    }
    Map<String, Object> settings = factory.getJpaPropertyMap();
    if (Boolean.parseBoolean(String.valueOf(settings.get(NO_AUTO_COMMIT)))) {
      settings.putIfAbsent(
          "jakarta.persistence.nonJtaDataSource", new Announcing(factory.getDataSource()));
    }
  }

  @Override
  public void admitLocal(String name, LocalContainerEntityManagerFactoryBean factory) {
    factory.setJpaDialect(
        JoinedEntities.joining(
            Objects.requireNonNullElseGet(factory.getJpaDialect(), DefaultJpaDialect::new),
            transactions));
  }

  /**
   * Says that each connection gets a transaction, which Hibernate does not do if it knows that
   * auto-commit is off. That of an EntityManager which the application made can then stay outside.
   */
  private static final class Announcing extends DelegatingDataSource {
    Announcing(DataSource source) {
      super(source);
    }

    @Override
    public Connection getConnection() throws SQLException {
      Connection connection = super.getConnection();
      if (!LocalCalls.isBeginning()) {
        connection.setAutoCommit(false);
      }
      return connection;
    }
  }
}
