package covenant.spring.jta;

import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.Mode;
import covenant.spring.core.OwnManager;
import covenant.spring.core.PoolOrigin;
import covenant.spring.core.Sessions;
import covenant.spring.core.SpringTransactions;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;

/**
 * The configuration for covenant.mode=jta. Its manager is defined before Spring Boot looks for one,
 * so Spring Boot sets itself up as for any other JTA provider.
 *
 * <p>An application with pools of its own may have been written for local managers. It keeps their
 * exceptions and its listeners' transacted sessions, and all its managers act as one.
 */
public final class JtaMode implements Mode {
  private final ApplicationContext context;
  private final boolean hasOwnPools;

  JtaMode(ApplicationContext context, PoolOrigin origin) {
    this.context = context;
    this.hasOwnPools = origin == PoolOrigin.APPLICATION;
  }

  @Bean
  @ConditionalOnMissingBean(PlatformTransactionManager.class)
  JtaTransactionManager transactionManager(CovenantTransactionManager transactions) {
    return newJtaManager(transactions);
  }

  @Override
  public JtaTransactionManager newJtaManager(CovenantTransactionManager transactions) {
    SpringTransactions spring = new SpringTransactions(transactions);
    return (hasOwnPools ? spring.likeLocalManagers(context) : spring).withBootsSettings(context);
  }

  @Override
  public AbstractPlatformTransactionManager adopt(
      OwnManager manager, CovenantTransactionManager transactions) {
    if (!manager.isPlain()) {
      throw OwnManager.refusal(manager.name(), "remove that bean, or set covenant.mode=local");
    }
    SpringTransactions spring =
        hasOwnPools
            ? new SharedManager(transactions, manager)
            : new ReplacedManager(transactions, sessions(), manager);
    return spring.likeLocalManagers(context).withSettingsOf(manager.bean());
  }

  @Override
  public boolean listensLocally() {
    return hasOwnPools;
  }

  @Override
  public Sessions sessions() {
    return Sessions.NONE;
  }

  @Override
  public Factories factories() {
    return new JtaFactories();
  }
}
