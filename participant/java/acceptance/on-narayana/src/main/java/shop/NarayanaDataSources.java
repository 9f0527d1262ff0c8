package shop;

import com.arjuna.ats.jbossatx.jta.RecoveryManagerService;
import io.agroal.api.AgroalDataSource;
import io.agroal.api.configuration.supplier.AgroalDataSourceConfigurationSupplier;
import io.agroal.narayana.NarayanaTransactionIntegration;
import jakarta.transaction.TransactionManager;
import jakarta.transaction.TransactionSynchronizationRegistry;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.mariadb.jdbc.MariaDbDataSource;
import org.postgresql.xa.PGXADataSource;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Primary;

/** Agroal pools, because the wrapper of Narayana's starter needs XA JOIN, which MariaDB lacks. */
@Configuration(proxyBeanMethods = false)
public class NarayanaDataSources {
  private static final int POOL_SIZE = 10;

  private final TransactionManager transactions;
  private final TransactionSynchronizationRegistry registry;
  private final RecoveryManagerService recovery;

  NarayanaDataSources(
      TransactionManager transactions,
      TransactionSynchronizationRegistry registry,
      RecoveryManagerService recovery) {
    this.transactions = transactions;
    this.registry = registry;
    this.recovery = recovery;
  }

  @Bean
  @Primary
  DataSource orders(@Value("${orders-jdbc-url}") String url) throws SQLException {
    return pool("orders", PGXADataSource.class, url);
  }

  @Bean
  DataSource stock(@Value("${stock-jdbc-url}") String url) throws SQLException {
    return pool("stock", MariaDbDataSource.class, url);
  }

  private DataSource pool(String name, Class<?> driver, String url) throws SQLException {
    var narayana =
        new NarayanaTransactionIntegration(transactions, registry, name, false, recovery);
    var settings = new AgroalDataSourceConfigurationSupplier();
    var pool =
        settings.connectionPoolConfiguration().maxSize(POOL_SIZE).transactionIntegration(narayana);
    pool.connectionFactoryConfiguration().connectionProviderClass(driver).jdbcUrl(url);
    return AgroalDataSource.from(settings);
  }
}
