package existing.same;

import static org.springframework.transaction.support.TransactionSynchronizationManager.getCurrentTransactionIsolationLevel;
import static org.springframework.transaction.support.TransactionSynchronizationManager.isActualTransactionActive;
import static org.springframework.transaction.support.TransactionSynchronizationManager.isCurrentTransactionReadOnly;

import covenant.testing.Servers;
import existing.same.Library.Shelf;
import jakarta.persistence.EntityManager;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** What applications do with Spring's transactions. */
final class Scenes extends Script {
  private static final List<Boolean> BOTH = List.of(false, true);

  Scenes(ApplicationContext context, String database) {
    super(context, database);
  }

  void propagations() {
    for (Propagation propagation : Propagation.values()) {
      for (boolean innerFails : BOTH) {
        Runnable inner = () -> method(propagation, status -> inner(innerFails));
        String name = propagation + (innerFails ? " that fails" : "");
        scene(name + " alone", inner);
        for (boolean outerFails : BOTH) {
          scene(
              name + (outerFails ? " in a method that fails" : " in a method"),
              () ->
                  method(status -> {
                    add(1);
                    attempt("inner", inner);
                    see("marked", status::isRollbackOnly);
                    add(3);
                    declineIf(outerFails);
                  }));
        }
      }
    }
    scene("a mark", () -> method(status -> mark(status)));
    scene("an inner mark", () -> method(outer -> method(status -> mark(status))));
    scene(
        "a method in one without a transaction",
        () ->
            method(
                Propagation.SUPPORTS,
                outer -> {
                  see("before", this::shelves);
                  attempt("failing", () -> method(status -> inner(true)));
                  method(status -> add(1));
                }));
  }

  private void inner(boolean fails) {
    see("active", () -> isActualTransactionActive());
    see("visible", this::shelves);
    insert(2);
    declineIf(fails);
  }

  private void mark(TransactionStatus status) {
    add(1);
    status.setRollbackOnly();
  }

  void savepoints() {
    scene(
        "savepoints",
        () ->
            method(status -> {
              add(1);
              Object kept = status.createSavepoint();
              add(2);
              status.releaseSavepoint(kept);
              Object undone = status.createSavepoint();
              add(3);
              attempt("a duplicate", () -> method(inner -> add(1)));
              status.rollbackToSavepoint(undone);
              add(4);
            }));
    scene(
        "a savepoint of the connection",
        () ->
            method(status ->
                jdbc.execute((Connection connection) -> {
                  insert(1);
                  var savepoint = connection.setSavepoint();
                  attempt("a duplicate", () -> insert(1));
                  connection.rollback(savepoint);
                  insert(2);
                  return null;
                })));
  }

  void modes() {
    Consumer<TransactionStatus> write =
        status -> {
          see("flag", () -> isCurrentTransactionReadOnly());
          see("connection", () -> jdbc.execute(Connection::isReadOnly));
          entities.find(Shelf.class, 0).label = hasJpaManager() ? "new" : "old";
          insert(1);
        };
    scene("read-only", () -> method(template -> template.setReadOnly(true), write));
    scene(
        "a method in a read-only one",
        () -> method(template -> template.setReadOnly(true), status -> method(write)));
    scene(
        "a new transaction in a read-only one",
        () ->
            method(
                template -> template.setReadOnly(true),
                status -> method(Propagation.REQUIRES_NEW, write)));
    scene(
        "a read-only method in another",
        () -> method(status -> method(template -> template.setReadOnly(true), write)));
    for (Isolation level :
        List.of(Isolation.READ_COMMITTED, Isolation.REPEATABLE_READ, Isolation.DEFAULT)) {
      scene(
          level.name(),
          () ->
              method(
                  template -> template.setIsolationLevel(level.value()),
                  status -> {
                    see("level", () -> getCurrentTransactionIsolationLevel());
                    see("first", this::shelves);
                    Servers.sql(database, "INSERT INTO shelf (id) VALUES (1)");
                    see("second", this::shelves);
                  }));
    }
    scene("a statement after the timeout", () -> afterTimeout(() -> insert(2)));
  }

  private void afterTimeout(Runnable rest) {
    method(
        template -> template.setTimeout(1),
        status -> {
          var holder = (ConnectionHolder) TransactionSynchronizationManager.getResource(source);
          Servers.await(
              "the time is up", () -> holder.getDeadline().getTime() < System.currentTimeMillis());
          rest.run();
        });
  }

  void listeners() {
    for (boolean fails : BOTH) {
      scene(
          fails ? "listeners of a rollback" : "listeners of a commit",
          () ->
              method(status -> {
                TransactionSynchronizationManager.registerSynchronization(new Noting());
                context.publishEvent(new Library.Event(this::listen));
                add(1);
                method(Propagation.REQUIRES_NEW, inner -> add(2));
                declineIf(fails);
              }));
    }
    scene(
        "a listener that fails before the commit",
        () ->
            method(status -> {
              add(1);
              context.publishEvent(
                  new Library.Event(phase -> {
                    seen.add(phase.name());
                    declineIf(phase == TransactionPhase.BEFORE_COMMIT);
                  }));
            }));
    scene(
        "a commit that fails",
        () ->
            method(status -> {
              TransactionSynchronizationManager.registerSynchronization(new Noting());
              insert(1);
              if (hasJpaManager()) {
                entities.persist(new Shelf(0));
              } else {
                insert(0);
              }
            }));
  }

  private void listen(TransactionPhase phase) {
    seen.add(phase + " " + committed());
    method(Propagation.REQUIRES_NEW, status -> add(10 + phase.ordinal()));
  }

  private final class Noting implements TransactionSynchronization {
    @Override
    public void suspend() {
      seen.add("suspend");
    }

    @Override
    public void resume() {
      seen.add("resume");
    }

    @Override
    public void beforeCommit(boolean isReadOnly) {
      seen.add("beforeCommit");
    }

    @Override
    public void beforeCompletion() {
      seen.add("beforeCompletion");
    }

    @Override
    public void afterCommit() {
      see("afterCommit", Scenes.this::shelves);
      insert(20);
    }

    @Override
    public void afterCompletion(int status) {
      seen.add("afterCompletion " + status);
    }
  }

  void lazyLoading() {
    scene(
        "in a listener",
        () ->
            method(status -> {
              Shelf shelf = entities.find(Shelf.class, 0);
              context.publishEvent(
                  new Library.Event(phase -> {
                    if (phase == TransactionPhase.AFTER_COMMIT) {
                      see("after the commit", shelf::bookIds);
                    }
                  }));
            }));
    for (Propagation propagation : List.of(Propagation.REQUIRES_NEW, Propagation.NOT_SUPPORTED)) {
      scene(
          "of a suspended transaction",
          () ->
              method(status -> {
                Shelf shelf = entities.find(Shelf.class, 0);
                jdbc.update("DELETE FROM book WHERE id = 5");
                if (hasJpaManager()) {
                  method(propagation, inner -> see(propagation.name(), shelf::bookIds));
                }
              }));
    }
    scene("in the view", this::inView);
    scene(
        "with an EntityManager that outlives a method",
        () -> {
          try (EntityManager own = factory.createEntityManager()) {
            method(status -> own.find(Shelf.class, 0));
            see("books", own.find(Shelf.class, 0)::bookIds);
          }
        });
  }

  private void inView() {
    try (EntityManager view = factory.createEntityManager()) {
      TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(view));
      Shelf shelf = entities.find(Shelf.class, 0);
      method(template -> template.setReadOnly(true), status -> see("read", this::shelves));
      method(status -> shelf.label = "new");
      see("books", shelf::bookIds);
      attempt("failing", () -> method(status -> inner(true)));
      method(status -> add(1));
    } finally {
      TransactionSynchronizationManager.unbindResource(factory);
    }
  }

  /** MySQL and MariaDB commit before these statements. PostgreSQL only runs the first. */
  void implicitCommits() {
    Map<String, Runnable> steps = new LinkedHashMap<>();
    steps.put("TRUNCATE", () -> jdbc.execute("TRUNCATE TABLE loan"));
    if (database.equals("stock")) {
      steps.put("prepared", () -> jdbc.update(on -> on.prepareStatement("TRUNCATE TABLE loan")));
      steps.put("DDL that fails", () -> attempt("DDL", () -> jdbc.execute("DROP TABLE missing")));
      steps.put("a typo", () -> attempt("typo", () -> jdbc.execute("TRUNCATE TABLES loan")));
      steps.put("a comment", () -> jdbc.execute("/*!40000 ALTER TABLE loan DISABLE KEYS */"));
      steps.put(
          "a batch", () -> jdbc.batchUpdate("INSERT INTO shelf (id) VALUES (2)", "TRUNCATE loan"));
      steps.put("a temporary table", this::useTemporaryTable);
      // Druid's firewall passes LOCK TABLES, but not UNLOCK TABLES.
      if (!context.getEnvironment().matchesProfiles("druid")) {
        steps.put("LOCK TABLES", this::lockTables);
      }
    }
    for (boolean fails : BOTH) {
      steps.forEach((name, step) ->
          scene(
              name + (fails ? " that fails" : ""),
              () ->
                  method(status -> {
                    if (!name.contains("temporary")) {
                      add(1);
                    }
                    step.run();
                    add(3);
                    declineIf(fails);
                  })));
    }
  }

  private void useTemporaryTable() {
    jdbc.execute("CREATE TEMPORARY TABLE chosen SELECT 2 AS id");
    insert(2);
    jdbc.execute("DROP TEMPORARY TABLE chosen");
  }

  private void lockTables() {
    jdbc.execute("LOCK TABLES shelf WRITE");
    insert(2);
    jdbc.execute("COMMIT");
    jdbc.execute("UNLOCK TABLES");
  }

  void ownTransactions() {
    scene("on a connection", () -> beside(() -> see("own", this::onConnection)));
    scene("of an EntityManager", () -> beside(this::withOwnEntities));
    scene(
        "of an id generator",
        () -> {
          attempt("failing", () -> method(status -> lend(true)));
          method(status -> lend(false));
          see("loans", () -> Servers.sql(database, "SELECT count(*) FROM loan"));
        });
  }

  private void beside(Runnable own) {
    method(status -> {
      insert(1);
      own.run();
      see("committed", this::committed);
      declineIf(true);
    });
  }

  private Object onConnection() throws SQLException {
    try (Connection connection = source.getConnection()) {
      connection.setAutoCommit(false);
      connection.createStatement().execute("INSERT INTO shelf (id) VALUES (2)");
      connection.rollback();
      connection.createStatement().execute("INSERT INTO shelf (id) VALUES (3)");
      connection.commit();
      return DataSourceUtils.isConnectionTransactional(connection, source);
    }
  }

  private void withOwnEntities() {
    try (EntityManager own = factory.createEntityManager()) {
      own.getTransaction().begin();
      own.persist(new Shelf(2));
      own.getTransaction().commit();
    }
  }

  private void lend(boolean fails) {
    if (hasJpaManager()) {
      entities.persist(new Library.Loan());
      entities.flush();
    }
    declineIf(fails);
  }
}
