package covenant.spring.core;

import covenant.jta.Nested;
import jakarta.transaction.UserTransaction;
import org.springframework.transaction.jta.JtaTransactionObject;

/** What Spring keeps for one {@code @Transactional} method. */
public class Method extends JtaTransactionObject {
  /** What follows a method that has no {@link JoinedMethod}. */
  public interface End {
    void run(boolean commits);
  }

  /** It is null once it has run. */
  End end;

  /** Null unless the method is a nested transaction. */
  Nested child;

  /** Null unless the method is the first of its manager in a transaction that it did not begin. */
  JoinedMethod joined;

  /** Null unless the method began the transaction. */
  Runnable resumeOuter;

  protected Method(UserTransaction transaction) {
    super(transaction);
  }

  public boolean isRoot() {
    return resumeOuter != null;
  }
}
