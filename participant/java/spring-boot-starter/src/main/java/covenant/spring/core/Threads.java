package covenant.spring.core;

import covenant.jta.internal.hooks.ThreadHook;
import jakarta.transaction.Synchronization;
import org.springframework.transaction.TransactionStatus;

/** Keeps Spring's view of a thread right while Covenant changes that thread's transaction. */
record Threads(SpringTransactions spring) implements ThreadHook {
  @Override
  public Synchronization begin() {
    return RunScope.begin(spring);
  }

  @Override
  public void begunThroughJta() {
    JtaRoots.begun(spring.transactions);
  }

  @Override
  public Runnable suspend() {
    return RunScope.current() == null && !spring.sessions.areOpen()
        ? () -> {}
        : Callbacks.suspendWith(spring.sessions);
  }

  @Override
  public Runnable visit() {
    // An executor may run the block in a thread that has a transaction.
    Runnable resume = Callbacks.suspendWith(spring.sessions);
    TransactionStatus joined = spring.getTransaction(null);
    return () -> {
      try {
        spring.commit(joined);
      } finally {
        resume.run();
      }
    };
  }
}
