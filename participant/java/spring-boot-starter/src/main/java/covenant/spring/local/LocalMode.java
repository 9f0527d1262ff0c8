package covenant.spring.local;

import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.BoundEntities;
import covenant.spring.core.Mode;
import covenant.spring.core.OwnManager;
import covenant.spring.core.Sessions;
import covenant.spring.core.SpringTransactions;
import covenant.spring.jta.ReplacedManager;
import org.springframework.context.ApplicationContext;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;

/**
 * The configuration for covenant.mode=local. It defines no manager, so the application and Spring
 * Boot define the same ones as without the starter.
 */
public final class LocalMode implements Mode {
  private final ApplicationContext context;

  LocalMode(ApplicationContext context) {
    this.context = context;
  }

  @Override
  public void start(CovenantTransactionManager transactions) {
    transactions.setConnectionHook(new LocalCalls(transactions));
  }

  @Override
  public JtaTransactionManager newJtaManager(CovenantTransactionManager transactions) {
    return new SpringTransactions(transactions, sessions())
        .likeLocalManagers(context)
        .withBootsSettings(context);
  }

  @Override
  public AbstractPlatformTransactionManager adopt(
      OwnManager manager, CovenantTransactionManager transactions) {
    if (!manager.hasEntities() || !BoundEntities.isJta(manager.resource())) {
      return LocalManager.standIn(
          manager, like(manager, new LocalTransactions(transactions, manager)));
    }
    // Its factory asks for JTA, so the manager cannot begin anything itself.
    if (!manager.isPlain()) {
      throw OwnManager.refusal(manager.name(), "remove that bean");
    }
    return like(manager, new ReplacedManager(transactions, sessions(), manager));
  }

  private SpringTransactions like(OwnManager manager, SpringTransactions ours) {
    return ours.likeLocalManagers(context).withSettingsOf(manager.bean());
  }

  @Override
  public boolean listensLocally() {
    return true;
  }

  @Override
  public Sessions sessions() {
    return LocalSessions.ALL;
  }

  @Override
  public Factories factories() {
    return new LocalFactories(context.getBean(CovenantTransactionManager.class));
  }
}
