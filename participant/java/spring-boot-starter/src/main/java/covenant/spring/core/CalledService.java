package covenant.spring.core;

import covenant.jta.CovenantTransaction;
import jakarta.transaction.Synchronization;
import java.util.List;
import java.util.stream.Stream;
import org.springframework.beans.DirectFieldAccessor;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalApplicationListener;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ReflectionUtils;

/**
 * Refuses work that waits for the outcome in a called service, which never learns it. It is the
 * last to run before the completion, because a flush may still publish events.
 */
record CalledService(CovenantTransaction transaction) implements Synchronization {
  @Override
  public void beforeCompletion() {
    check(TransactionSynchronizationManager.getSynchronizations());
  }

  @Override
  public void afterCompletion(int status) {}

  /** Fails the transaction if one of these would never do its work. */
  void check(List<TransactionSynchronization> callbacks) {
    for (TransactionSynchronization callback : callbacks) {
      if (callback instanceof Callbacks.Waiting waiting) {
        check(waiting.callbacks);
      } else if (waitsForOutcome(callback)) {
        var listener = listenerOf(callback);
        String name = listener == null ? callback.getClass().getName() : listener.toString();
        String why =
            "a called service never learns whether its caller commits, so %s would never run; use"
                + " covenant.transaction().emit() in its place, or AFTER_COMPLETION to clean up";
        transaction.refuse("NO_CALLBACK", why.formatted(name));
      }
    }
  }

  /** Any other callback gets afterCompletion with STATUS_UNKNOWN, and so can tell by itself. */
  private static boolean waitsForOutcome(TransactionSynchronization callback) {
    var listener = listenerOf(callback);
    if (listener != null) {
      TransactionPhase phase = listener.getTransactionPhase();
      return phase == TransactionPhase.AFTER_COMMIT || phase == TransactionPhase.AFTER_ROLLBACK;
    }
    return switch (callback.getClass().getSimpleName()) {
      // These hold what another server's own transaction sends after the commit.
      case "KafkaResourceSynchronization",
          "RabbitResourceSynchronization",
          "RedisTransactionSynchronizer" ->
          true;
      case "JmsResourceSynchronization" -> {
        var fields = new DirectFieldAccessor(callback);
        yield (Boolean) fields.getPropertyValue("transacted")
            && !Proxies.is(
                fields.getPropertyValue("resourceKey"), "covenant.spring.Senders$Joining");
      }
      // These only end a session, whose changes are written before the prepare.
      case "SpringSessionSynchronization", "ExtendedEntityManagerSynchronization" -> false;
      default ->
          overrides(callback, "afterCommit") || overrides(callback, "processResourceAfterCommit");
    };
  }

  /** The methods of Spring's base classes do no work of their own. */
  private static boolean overrides(TransactionSynchronization callback, String name) {
    String base = TransactionSynchronization.class.getPackageName();
    return Stream.of(ReflectionUtils.getAllDeclaredMethods(callback.getClass()))
        .anyMatch(one ->
            one.getName().equals(name) && !one.getDeclaringClass().getPackageName().equals(base));
  }

  /** Null unless Spring has added the callback for a transactional event listener. */
  private static TransactionalApplicationListener<?> listenerOf(
      TransactionSynchronization callback) {
    return callback.getClass().getPackageName().equals(TransactionPhase.class.getPackageName())
        ? (TransactionalApplicationListener<?>)
            new DirectFieldAccessor(callback).getPropertyValue("listener")
        : null;
  }
}
