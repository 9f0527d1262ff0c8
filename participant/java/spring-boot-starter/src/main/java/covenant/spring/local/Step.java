package covenant.spring.local;

import covenant.spring.core.OwnManager;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.util.ReflectionUtils;

/** The template methods of a manager that the starter calls. Spring defines them for subclasses. */
enum Step {
  GET_TRANSACTION("doGetTransaction"),
  IS_EXISTING("isExistingTransaction", Object.class),
  BEGIN("doBegin", Object.class, TransactionDefinition.class),
  PREPARE_SYNCHRONIZATION(
      "prepareSynchronization", DefaultTransactionStatus.class, TransactionDefinition.class),
  SUSPEND("doSuspend", Object.class),
  RESUME("doResume", Object.class, Object.class),
  SET_ROLLBACK_ONLY("doSetRollbackOnly", DefaultTransactionStatus.class),
  COMMITS_IF_MARKED("shouldCommitOnGlobalRollbackOnly"),
  PREPARE_FOR_COMMIT("prepareForCommit", DefaultTransactionStatus.class),
  COMMIT("doCommit", DefaultTransactionStatus.class),
  ROLLBACK("doRollback", DefaultTransactionStatus.class),
  CLEAN_UP("doCleanupAfterCompletion", Object.class);

  private final String name;
  private final Class<?>[] parameters;

  /** Null if this version of Spring does not have it. */
  private final Method method;

  Step(String name, Class<?>... parameters) {
    this.name = name;
    this.parameters = parameters;
    method = ReflectionUtils.findMethod(AbstractPlatformTransactionManager.class, name, parameters);
  }

  /** Makes sure that each step of such a manager can be called, and replaced in its stand-in. */
  static void openAll(Class<?> manager) {
    for (Step step : values()) {
      Method own = ReflectionUtils.findMethod(manager, step.name, step.parameters);
      if (own == null || step.method == null || Modifier.isFinal(own.getModifiers())) {
        throw new IllegalStateException("its method " + step.name + " is missing or final");
      }
      step.method.setAccessible(true);
    }
    // Spring has changed this constructor between its versions.
    status(manager, TransactionDefinition.withDefaults());
  }

  Object run(OwnManager manager, Object... arguments) {
    return ReflectionUtils.invokeMethod(method, manager.bean(), arguments);
  }

  /** The status of a method that has begun a transaction of the manager. */
  static DefaultTransactionStatus status(Object transaction, TransactionDefinition definition) {
    return new DefaultTransactionStatus(
        definition.getName(), transaction, true, true, false, definition.isReadOnly(), false, null);
  }
}
