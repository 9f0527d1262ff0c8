package covenant.spring.core;

import covenant.jta.CovenantTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;

/** What the two values of covenant.mode do differently. An application has one such bean. */
public interface Mode {
  /** It comes before any connection is taken. */
  default void start(CovenantTransactionManager transactions) {}

  Sessions sessions();

  /** Whether Spring Boot's listeners get a transaction only if their broker takes part. */
  boolean listensLocally();

  /** A new manager that begins transactions through JTA, with Spring Boot's settings. */
  JtaTransactionManager newJtaManager(CovenantTransactionManager transactions);

  /** The bean that takes the place of one of the application's managers. */
  AbstractPlatformTransactionManager adopt(
      OwnManager manager, CovenantTransactionManager transactions);

  /** Only an application with JPA may call this. */
  Factories factories();

  /** Sets up the entity manager factories of Covenant's databases. */
  interface Factories {
    /** It is called only if the application has Hibernate. */
    void beforeBuild(LocalContainerEntityManagerFactoryBean factory);

    /** It is called for a factory that was built with local transactions. */
    void admitLocal(String name, LocalContainerEntityManagerFactoryBean factory);
  }
}
