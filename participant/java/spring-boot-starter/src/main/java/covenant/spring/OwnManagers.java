package covenant.spring;

import covenant.jta.CovenantTransactionManager;
import java.lang.reflect.Modifier;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.Set;
import javax.sql.DataSource;
import org.springframework.beans.BeanWrapper;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.ResourceTransactionManager;

/**
 * Makes the application's own transaction managers for Covenant's databases share one transaction.
 * Alone, each would commit one database, and leave the statements for the others outside.
 */
final class OwnManagers implements BeanPostProcessor {
  private final ListableBeanFactory beans;
  private final boolean adoptsPools;
  private final Set<Object> standIns =
      Collections.synchronizedSet(Collections.newSetFromMap(new IdentityHashMap<>()));

  OwnManagers(ListableBeanFactory beans, boolean adoptsPools) {
    this.beans = beans;
    this.adoptsPools = adoptsPools;
  }

  /** Whether a manager begins Covenant's transactions. */
  boolean isOurs(Object manager) {
    return standIns.contains(manager)
        || (manager instanceof JtaTransactionManager jta
            && jta.getTransactionManager() instanceof CovenantTransactionManager);
  }

  @Override
  public Object postProcessAfterInitialization(Object bean, String name) {
    if (bean instanceof JtaTransactionManager own
        && own.getTransactionManager() instanceof CovenantTransactionManager transactions) {
      SpringTransactions ours = new SpringTransactions(transactions);
      // A subclass has behaviour of its own, so it stays. The hooks that ours has set keep it
      // atomic.
      return own.getClass() == JtaTransactionManager.class ? like(own, ours) : own;
    }
    DataSource source = bean instanceof ResourceTransactionManager ? dataSourceOf(bean) : null;
    if (!Routes.reachesCovenant(source)) {
      return bean;
    }
    Object resource = ((ResourceTransactionManager) bean).getResourceFactory();
    boolean isDriven =
        adoptsPools && !(SpringTransactions.HAS_JPA && EntityFactories.isJta(resource));
    LocalManager local =
        bean instanceof AbstractPlatformTransactionManager own
            ? new LocalManager(own, source, resource, isDriven)
            : null;
    if (local == null
        || (isDriven ? Modifier.isFinal(bean.getClass().getModifiers()) : !local.isPlain())) {
      throw new IllegalStateException(
          "with the transaction manager %s, the databases would commit separately; remove that bean%s"
              .formatted(name, isDriven ? ", or let its class be extended" : ""));
    }
    SpringTransactions ours =
        new SpringTransactions(beans.getBean(CovenantTransactionManager.class), local);
    ours.behaveLikeLocalManagers(beans);
    like(local.own(), ours);
    return isDriven ? standIn(local.own(), ours) : ours;
  }

  private Object standIn(AbstractPlatformTransactionManager own, SpringTransactions ours) {
    AbstractPlatformTransactionManager standIn = ours.local.standIn(ours);
    standIn.setNestedTransactionAllowed(
        own.isNestedTransactionAllowed() || ours.local.hasEntities());
    // Spring would tell its listeners that an unknown outcome is a rollback.
    standIn.setRollbackOnCommitFailure(false);
    // Each method that fails must be heard of, because it may have sessions to close.
    standIn.setGlobalRollbackOnParticipationFailure(true);
    standIns.add(standIn);
    return standIn;
  }

  /** Null if the manager has none. */
  static DataSource dataSourceOf(Object manager) {
    BeanWrapper properties = new BeanWrapperImpl(manager);
    return properties.isReadableProperty("dataSource")
            && properties.getPropertyValue("dataSource") instanceof DataSource source
        ? source
        : null;
  }

  private static SpringTransactions like(
      AbstractPlatformTransactionManager own, SpringTransactions ours) {
    ours.setTransactionSynchronization(own.getTransactionSynchronization());
    ours.setDefaultTimeout(own.getDefaultTimeout());
    ours.setValidateExistingTransaction(own.isValidateExistingTransaction());
    ours.setGlobalRollbackOnParticipationFailure(own.isGlobalRollbackOnParticipationFailure());
    ours.setFailEarlyOnGlobalRollbackOnly(own.isFailEarlyOnGlobalRollbackOnly());
    ours.setTransactionExecutionListeners(own.getTransactionExecutionListeners());
    return ours;
  }
}
