package covenant.spring;

import java.io.File;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.Map;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.boot.convert.DurationUnit;

/**
 * The properties {@code covenant.*}.
 *
 * @param endpoint The coordinator as http://HOST:PORT or https://HOST:PORT, or a cluster's
 *     addresses separated by commas.
 * @param tlsDir A directory from 'covenant pki issue', for a coordinator with TLS.
 * @param databases The databases, each under the name of its agent.
 * @param primary The name of the application's primary database, such as the one of
 *     spring.datasource.url. Beans that name no database use it.
 * @param keysIn The database that stores the keys. All replicas must name the same one.
 * @param timeout The time from the begin of a transaction to its deadline. A global transaction
 *     gets at most 60 s. Unless this is set, a single-database transaction has no deadline.
 * @param lockTimeout The longest wait for a lock in a database. Unless this is set, it applies only
 *     to global transactions.
 * @param joinCallers Whether a request with the header covenant-context runs in its caller's
 *     transaction. Otherwise it is refused, because its sender would decide the commit.
 */
@ConfigurationProperties(CovenantProperties.PREFIX)
public record CovenantProperties(
    @DefaultValue("http://127.0.0.1:7400") String endpoint,
    File tlsDir,
    @DefaultValue Map<String, Database> databases,
    String primary,
    String keysIn,
    @DefaultValue("30s") @DurationUnit(ChronoUnit.SECONDS) Duration timeout,
    @DefaultValue("5s") @DurationUnit(ChronoUnit.SECONDS) Duration lockTimeout,
    @DefaultValue("false") boolean joinCallers) {
  static final String PREFIX = "covenant";

  /**
   * One database.
   *
   * @param url Its JDBC URL.
   * @param username The application's login.
   * @param password The password of that login.
   * @param hikari Settings of the pool, as under spring.datasource.hikari.
   */
  public record Database(String url, String username, String password, Map<String, String> hikari) {
    @Override
    public String toString() {
      return "Database[username=" + username + "]";
    }
  }
}
