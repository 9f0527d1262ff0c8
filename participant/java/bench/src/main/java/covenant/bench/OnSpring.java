package covenant.bench;

import covenant.jta.CovenantDataSource;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.Map;
import javax.sql.DataSource;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.support.TransactionTemplate;

/** A Spring Boot application with one database and its defaults, with or without the starter. */
final class OnSpring extends Application {
  private final boolean hasCovenant;
  private TransactionTemplate inTransaction;
  private JdbcTemplate jdbc;

  @EnableAutoConfiguration
  static final class Beans {}

  OnSpring(boolean hasCovenant) {
    this.hasCovenant = hasCovenant;
  }

  @Override
  void openPools(int databases, int size) throws SQLException {
    DataSource from = pool(Databases.NAMES.get(0), size);
    if (from.isWrapperFor(CovenantDataSource.class) != hasCovenant) {
      throw new IllegalStateException("this side has the wrong data source: " + from.getClass());
    }
  }

  @Override
  DataSource pool(String database, int size) {
    Map<String, Object> properties = new HashMap<>();
    properties.put("spring.main.banner-mode", "off");
    properties.put("spring.datasource.url", Databases.url(database));
    properties.put("spring.datasource.hikari.maximum-pool-size", size);
    if (hasCovenant) {
      properties.put("covenant.mode", "local");
      properties.put("covenant.primary", database);
    } else {
      properties.put("spring.autoconfigure.exclude", "covenant.spring.CovenantAutoConfiguration");
    }
    var application = new SpringApplication(Beans.class);
    application.setDefaultProperties(properties);
    ConfigurableApplicationContext beans = application.run();
    open.add(beans);
    inTransaction = beans.getBean(TransactionTemplate.class);
    jdbc = beans.getBean(JdbcTemplate.class);
    return beans.getBean(DataSource.class);
  }

  @Override
  void transfer(int account) throws SQLException {
    if (inTransaction.execute(status -> jdbc.update(UPDATE, -1L, account)) != 1) {
      throw new SQLException("the account " + account + " is missing");
    }
  }
}
