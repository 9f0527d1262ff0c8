package covenant.spring.jta;

import covenant.jta.CovenantTransactionManager;
import covenant.spring.core.JoinedMethod;
import covenant.spring.core.Method;
import covenant.spring.core.OwnManager;
import covenant.spring.core.Sessions;
import covenant.spring.core.SpringTransactions;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.DefaultTransactionStatus;

/** A JTA manager in the place of a local one. Its methods join other managers' transactions. */
public final class ReplacedManager extends SpringTransactions {
  private static final long serialVersionUID = 1;

  /** Under this key, a transaction has the resource of the manager whose method is running. */
  record Innermost(Thread thread) {
    Innermost() {
      this(Thread.currentThread());
    }
  }

  private final transient OwnManager manager;

  public ReplacedManager(
      CovenantTransactionManager transactions, Sessions sessions, OwnManager manager) {
    super(transactions, sessions);
    this.manager = manager;
  }

  @Override
  protected void setUpRoot(Method method, TransactionDefinition definition) {
    super.setUpRoot(method, definition);
    transactions.putResource(new Innermost(), manager.resource());
  }

  @Override
  protected JoinedMethod joinedMethodFor(Method method, TransactionDefinition definition) {
    Object outer = transactions.getResource(new Innermost());
    // Without that setting, Spring would not tell this class that the method has failed.
    return outer != manager.resource() && isGlobalRollbackOnParticipationFailure()
        ? new JtaJoinedMethod(definition, outer)
        : null;
  }

  /** It shares its caller's sessions, unless a router must choose again. */
  private final class JtaJoinedMethod extends JoinedMethod {
    private final Object outer;

    JtaJoinedMethod(TransactionDefinition definition, Object outer) {
      super(ReplacedManager.this, ReplacedManager.this.manager, definition);
      this.outer = outer;
    }

    @Override
    protected void begin(boolean isOutermost) {
      transactions.putResource(new Innermost(), manager.resource());
      if (isOutermost) {
        return;
      }
      if (routesAgain()) {
        var status =
            new DefaultTransactionStatus(
                definition.getName(),
                this,
                true,
                true,
                false,
                definition.isReadOnly(),
                false,
                null);
        beginOwnSessions(() -> beginCallbacks(status, definition));
        setIsolation();
      } else {
        shareSessions(wasReadOnly);
      }
    }

    @Override
    protected void release() {
      if (transactions.getTransaction() != null) {
        transactions.putResource(new Innermost(), outer);
      }
    }
  }
}
