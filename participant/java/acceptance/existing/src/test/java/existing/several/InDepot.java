package existing.several;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.zaxxer.hikari.HikariDataSource;
import covenant.jta.Covenant;
import covenant.spring.CovenantAutoConfiguration;
import covenant.spring.WithCoordinator;
import covenant.testing.Servers;
import existing.several.Depot.Crate;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.test.context.TestPropertySource;
import org.springframework.test.context.junit.jupiter.SpringJUnitConfig;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** The one context that the tests of the depot share. */
@SpringJUnitConfig({Depot.class, InDepot.Starter.class})
@TestPropertySource(
    properties = {
      "covenant.endpoint=${COVENANT_ENDPOINT}",
      "covenant.mode=local",
      "covenant.beans.orders=firstPool",
      "covenant.beans.stock=secondPool",
      "covenant.outside=replica"
    })
@WithCoordinator
abstract class InDepot {
  @ImportAutoConfiguration(CovenantAutoConfiguration.class)
  static class Starter {}

  static final class Declined extends RuntimeException {
    static final long serialVersionUID = 1;
  }

  static final Consumer<TransactionTemplate> WRITING = method -> {};
  static final Consumer<TransactionTemplate> READING = method -> method.setReadOnly(true);

  @Autowired ApplicationContext context;
  @Autowired Covenant covenant;

  @Autowired
  @Qualifier("stock")
  JdbcTemplate stock;

  final List<Object> seen = new ArrayList<>();

  @BeforeEach
  void fill() {
    for (String database : List.of("orders", "stock")) {
      Servers.table(database, "crate", "(id int PRIMARY KEY, n int, version int)");
      Servers.sql(database, "INSERT INTO crate VALUES (0, 0, 0)");
    }
    factory("second").getCache().evictAll();
  }

  @AfterEach
  void nothingIsLeft() {
    assertThat(TransactionSynchronizationManager.getResourceMap()).isEmpty();
    assertThat(TransactionSynchronizationManager.isSynchronizationActive()).isFalse();
    assertThat(context.getBeansOfType(HikariDataSource.class).values())
        .allMatch(
            pool -> !pool.isRunning() || pool.getHikariPoolMXBean().getActiveConnections() == 0);
    Servers.awaitNothingPrepared();
  }

  /** The committed counts in orders and in stock. */
  static String counts() {
    String sum = "SELECT sum(n) FROM crate";
    return Servers.sql("orders", sum).get(0) + " " + Servers.sql("stock", sum).get(0);
  }

  void method(String manager, Consumer<TransactionTemplate> settings, Runnable body) {
    var method =
        new TransactionTemplate(context.getBean(manager, PlatformTransactionManager.class));
    method.setName(manager);
    settings.accept(method);
    method.executeWithoutResult(status -> body.run());
  }

  EntityManagerFactory factory(String manager) {
    return context.getBean(manager + "Entities", EntityManagerFactory.class);
  }

  EntityManager entities(String manager) {
    return SharedEntityManagerCreator.createSharedEntityManager(factory(manager));
  }

  JdbcTemplate jdbc(String manager) {
    return new JdbcTemplate(context.getBean(manager + "Pool", DataSource.class));
  }

  void count(String manager) {
    method(manager, WRITING, () -> entities(manager).find(Crate.class, 0).n++);
  }

  void inRun(Runnable body) {
    assertDoesNotThrow(() ->
        covenant.run(
            null,
            transaction -> {
              body.run();
              return null;
            }));
  }

  void inView(Runnable request) {
    try (EntityManager view = factory("first").createEntityManager()) {
      TransactionSynchronizationManager.bindResource(
          factory("first"), new EntityManagerHolder(view));
      request.run();
    } finally {
      TransactionSynchronizationManager.unbindResource(factory("first"));
    }
  }

  /** Runs the work twice in a method, and only the second one commits. */
  void failThenCommit(String manager, Runnable work, String expected) {
    Runnable failing =
        () -> {
          work.run();
          throw new Declined();
        };
    assertThrows(Declined.class, () -> method(manager, WRITING, failing));
    assertThat(counts()).isEqualTo("0 0");
    method(manager, WRITING, work);
    assertThat(counts()).isEqualTo(expected);
  }
}
