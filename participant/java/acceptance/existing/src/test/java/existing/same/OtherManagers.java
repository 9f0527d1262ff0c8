package existing.same;

import static org.springframework.transaction.annotation.Propagation.NESTED;
import static org.springframework.transaction.annotation.Propagation.NOT_SUPPORTED;
import static org.springframework.transaction.annotation.Propagation.REQUIRED;
import static org.springframework.transaction.annotation.Propagation.REQUIRES_NEW;

import java.util.Arrays;
import java.util.List;
import java.util.function.Consumer;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.support.TransactionTemplate;

/** A manager that is no bean, inside and around the methods of the application's own. */
final class OtherManagers extends Script {
  OtherManagers(ApplicationContext context, String database) {
    super(context, database);
  }

  void propagations() {
    var other =
        hasJpaManager()
            ? new JpaTransactionManager(factory)
            : new DataSourceTransactionManager(source);
    // JPA has no savepoints.
    var all =
        Arrays.asList(REQUIRED, REQUIRES_NEW, NOT_SUPPORTED, NESTED)
            .subList(0, hasJpaManager() ? 3 : 4);
    for (Propagation middle : all) {
      for (Propagation inner : all) {
        for (String failing : List.of("inner", "middle", "outer")) {
          Runnable step =
              () ->
                  run(
                      other,
                      middle,
                      status -> {
                        insert(2);
                        attempt(
                            "inner",
                            () ->
                                method(
                                    inner,
                                    unused -> {
                                      see("visible", this::shelves);
                                      insert(3);
                                      declineIf(failing.equals("inner"));
                                    }));
                        see("committed", this::committed);
                        declineIf(failing.equals("middle"));
                      });
          String name = "%s in another's %s, %s fails".formatted(inner, middle, failing);
          scene(name, step);
          scene(
              name + " in a method",
              () ->
                  method(status -> {
                    add(1);
                    attempt("middle", step);
                    add(4);
                    declineIf(failing.equals("outer"));
                  }));
        }
      }
    }
  }

  /** What ShedLock does, whichever manager the application has. */
  void locks() {
    var other = new DataSourceTransactionManager(source);
    for (boolean fails : List.of(false, true)) {
      scene(
          "a lock" + (fails ? " in a method that fails" : ""),
          () ->
              method(status -> {
                run(other, REQUIRES_NEW, unused -> insert(1));
                attempt("held", () -> run(other, REQUIRES_NEW, unused -> insert(1)));
                see("committed", this::committed);
                add(2);
                declineIf(fails);
                run(other, REQUIRES_NEW, unused -> insert(3));
              }));
    }
  }

  private static void run(
      PlatformTransactionManager manager,
      Propagation propagation,
      Consumer<TransactionStatus> body) {
    TransactionTemplate template = new TransactionTemplate(manager);
    template.setPropagationBehavior(propagation.value());
    template.executeWithoutResult(body);
  }
}
