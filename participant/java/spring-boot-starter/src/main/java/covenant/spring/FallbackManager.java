package covenant.spring;

import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.Mode;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.jdbc.XADataSourceWrapper;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.Environment;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.jta.JtaTransactionManager;

/** Defines a manager and an XA wrapper if neither the application nor Spring Boot has one. */
@AutoConfiguration(
    after = CovenantAutoConfiguration.class,
    // The packages of Spring Boot 4, and those of Spring Boot 3.
    afterName = {
      "org.springframework.boot.jdbc.autoconfigure.XADataSourceAutoConfiguration",
      "org.springframework.boot.hibernate.autoconfigure.HibernateJpaAutoConfiguration",
      "org.springframework.boot.jdbc.autoconfigure.DataSourceTransactionManagerAutoConfiguration",
      "org.springframework.boot.autoconfigure.jdbc.XADataSourceAutoConfiguration",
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

  /**
   * Applications from other JTA providers inject it. It comes too late to change Spring Boot's
   * pool.
   */
  @Bean
  @ConditionalOnMissingBean
  XADataSourceWrapper covenantXaWrapper(Environment environment) {
    return new XaPools(environment);
  }
}
