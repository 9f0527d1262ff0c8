package covenant.spring;

import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.Mode;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.context.annotation.Bean;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.jta.JtaTransactionManager;

/** Defines a manager if neither the application nor Spring Boot has one for the named pools. */
@AutoConfiguration(
    after = CovenantAutoConfiguration.class,
    // The packages of Spring Boot 4, and those of Spring Boot 3.
    afterName = {
      "org.springframework.boot.hibernate.autoconfigure.HibernateJpaAutoConfiguration",
      "org.springframework.boot.jdbc.autoconfigure.DataSourceTransactionManagerAutoConfiguration",
      "org.springframework.boot.autoconfigure.orm.jpa.HibernateJpaAutoConfiguration",
      "org.springframework.boot.autoconfigure.jdbc.DataSourceTransactionManagerAutoConfiguration"
    },
    beforeName = {
      "org.springframework.boot.transaction.autoconfigure.TransactionAutoConfiguration",
      "org.springframework.boot.autoconfigure.transaction.TransactionAutoConfiguration"
    })
@ConditionalOnBean(Pools.class)
final class FallbackManager {
  @Bean
  @ConditionalOnMissingBean(PlatformTransactionManager.class)
  JtaTransactionManager transactionManager(CovenantTransactionManager transactions, Mode mode) {
    return mode.newJtaManager(transactions);
  }
}
