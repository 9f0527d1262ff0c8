package covenant.spring.jta;

import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.BoundEntities;
import covenant.spring.core.Method;
import covenant.spring.core.OwnManager;
import covenant.spring.core.Routes;
import covenant.spring.core.SpringTransactions;
import org.springframework.transaction.TransactionDefinition;

/**
 * Stands in for one of several managers that act as one. Only the settings of a method, such as its
 * tenant, end where its own transaction would.
 */
final class SharedManager extends SpringTransactions {
  private static final long serialVersionUID = 1;

  private final transient OwnManager manager;

  SharedManager(CovenantTransactionManager transactions, OwnManager manager) {
    super(transactions);
    this.manager = manager;
  }

  @Override
  protected void setUpRoot(Method method, TransactionDefinition definition) {
    super.setUpRoot(method, definition);
    transactions.putResource(new ReplacedManager.Innermost(), manager.resource());
  }

  @Override
  protected Method.End endOf(TransactionDefinition definition) {
    var key = new ReplacedManager.Innermost();
    Object outer = transactions.getResource(key);
    if (outer == manager.resource()) {
      return null;
    }
    transactions.putResource(key, manager.resource());
    Runnable end = transactions.beginMethod(ours -> Routes.leadsTo(manager.source(), ours));
    return commits -> {
      try {
        // A later flush could write the method's entities with another method's tenant.
        if (commits && !definition.isReadOnly() && manager.hasEntities()) {
          BoundEntities.flush(manager.resource());
        }
      } finally {
        end.run();
        if (transactions.getTransaction() != null) {
          transactions.putResource(key, outer);
        }
      }
    };
  }
}
