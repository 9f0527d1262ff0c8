package covenant.spring;

import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.Mode;
import covenant.spring.core.OwnManager;
import covenant.spring.core.Routes;
import covenant.spring.core.SpringTransactions;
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

  private final Set<Object> standIns =
      Collections.synchronizedSet(Collections.newSetFromMap(new IdentityHashMap<>()));

  OwnManagers(ListableBeanFactory beans) {
    this.beans = beans;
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
      SpringTransactions ours =
          new SpringTransactions(transactions, beans.getBean(Mode.class).sessions());
      // A subclass has behaviour of its own, so it stays. The hooks that ours has set keep it
      // atomic.
      return own.getClass() == JtaTransactionManager.class ? ours.withSettingsOf(own) : own;
    }
    DataSource source = bean instanceof ResourceTransactionManager ? dataSourceOf(bean) : null;
    if (!Routes.reachesCovenant(source)) {
      return bean;
    }
    Object resource = ((ResourceTransactionManager) bean).getResourceFactory();
    if (!(bean instanceof AbstractPlatformTransactionManager own)) {
      throw OwnManager.refusal(name, "remove that bean");
    }
    Object standIn =
        beans
            .getBean(Mode.class)
            .adopt(
                new OwnManager(name, own, source, resource),
                beans.getBean(CovenantTransactionManager.class));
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
}
