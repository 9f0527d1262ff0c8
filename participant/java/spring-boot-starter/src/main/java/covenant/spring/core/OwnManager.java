package covenant.spring.core;

import java.util.Set;
import javax.sql.DataSource;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;

/**
 * One of the application's transaction managers, such as a JpaTransactionManager.
 *
 * @param resource its data source, or its entity manager factory
 */
public record OwnManager(
    String name, AbstractPlatformTransactionManager bean, DataSource source, Object resource) {
  private static final Set<String> PLAIN =
      Set.of(
          "org.springframework.jdbc.datasource.DataSourceTransactionManager",
          "org.springframework.jdbc.support.JdbcTransactionManager",
          SpringTransactions.JPA);

  /**
   * Whether it is known to do nothing but open and close sessions, so that steps may be left out.
   */
  public boolean isPlain() {
    return isPlain(bean.getClass());
  }

  public static boolean isPlain(Class<?> type) {
    return PLAIN.contains(type.getName());
  }

  public boolean hasEntities() {
    return Proxies.is(resource, "jakarta.persistence.EntityManagerFactory");
  }

  /** The error for a manager that cannot share a transaction. */
  public static IllegalStateException refusal(String name, String cure) {
    return new IllegalStateException(
        "with the transaction manager %s, the databases would commit separately; %s"
            .formatted(name, cure));
  }
}
