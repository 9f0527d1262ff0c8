package existing.same;

import covenant.testing.Servers;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Writes down all that a program can observe of its transactions. */
class Script {
  interface Step {
    Object run() throws Exception;
  }

  static final class Declined extends RuntimeException {
    private static final long serialVersionUID = 1;
  }

  final List<String> seen = new ArrayList<>();
  final ApplicationContext context;
  final String database;
  final PlatformTransactionManager manager;
  final DataSource source;
  final JdbcTemplate jdbc;
  final EntityManagerFactory factory;
  final EntityManager entities;

  Script(ApplicationContext context, String database) {
    this.context = context;
    this.database = database;
    manager = context.getBean(PlatformTransactionManager.class);
    source = context.getBean(DataSource.class);
    jdbc = new JdbcTemplate(source);
    factory = context.getBean(EntityManagerFactory.class);
    entities = SharedEntityManagerCreator.createSharedEntityManager(factory);
  }

  boolean hasJpaManager() {
    return manager instanceof JpaTransactionManager;
  }

  /** Runs a step that begins with shelf 0 and its books 1 to 5, and notes what is committed. */
  void scene(String name, Runnable step) {
    for (String table : List.of("book", "shelf", "loan")) {
      Servers.sql(database, "DELETE FROM " + table);
    }
    Servers.sql(database, "INSERT INTO shelf (id, label) VALUES (0, 'old')");
    Servers.sql(database, "INSERT INTO book (id, shelf) VALUES (1,0), (2,0), (3,0), (4,0), (5,0)");
    attempt(name, step);
    seen.add(name + " left " + committed());
    seen.add(name + " bound " + TransactionSynchronizationManager.getResourceMap());
  }

  List<String> committed() {
    return Servers.sql(database, "SELECT CONCAT(id, COALESCE(label, '')) FROM shelf ORDER BY id");
  }

  void see(String name, Step step) {
    try {
      seen.add(name + ": " + step.run());
    } catch (Exception e) {
      seen.add(name + " threw " + e.getClass().getSimpleName());
    }
  }

  void attempt(String name, Runnable step) {
    see(
        name,
        () -> {
          step.run();
          return "ok";
        });
  }

  void method(Consumer<TransactionStatus> body) {
    method(template -> {}, body);
  }

  void method(Propagation propagation, Consumer<TransactionStatus> body) {
    method(template -> template.setPropagationBehavior(propagation.value()), body);
  }

  void method(Consumer<TransactionTemplate> settings, Consumer<TransactionStatus> body) {
    TransactionTemplate template = new TransactionTemplate(manager);
    settings.accept(template);
    template.executeWithoutResult(body);
  }

  void insert(int shelf) {
    jdbc.update("INSERT INTO shelf (id) VALUES (?)", shelf);
  }

  /** Adds a shelf in the way that is usual with the application's manager. */
  void add(int shelf) {
    if (hasJpaManager()) {
      entities.persist(new Library.Shelf(shelf));
      entities.flush();
    } else {
      insert(shelf);
    }
  }

  List<Integer> shelves() {
    return jdbc.queryForList("SELECT id FROM shelf ORDER BY id", Integer.class);
  }

  static void declineIf(boolean fails) {
    if (fails) {
      throw new Declined();
    }
  }
}
