package existing.several;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertThrows;

import covenant.jta.CovenantTransactionManager;
import covenant.spring.CovenantAutoConfiguration;
import covenant.testing.Servers;
import existing.several.Depot.Crate;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.transaction.UserTransaction;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import java.util.function.IntConsumer;
import java.util.function.Supplier;
import java.util.stream.IntStream;
import javax.sql.DataSource;
import org.hibernate.SessionFactory;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.mariadb.jdbc.MariaDbDataSource;
import org.postgresql.xa.PGXADataSource;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.jdbc.XADataSourceWrapper;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.Environment;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.ClassUtils;

/** An application with a manager for each database, whose code counts on JTA. */
class OnJtaTest {
  static class TwoManagers {
    @Bean
    DataSource one(XADataSourceWrapper wrapper) throws Exception {
      var driver = new PGXADataSource();
      driver.setUrl(Servers.jdbcUrl("ORDERS_URL"));
      return wrapper.wrapDataSource(driver);
    }

    @Bean
    DataSource two(XADataSourceWrapper wrapper) throws Exception {
      return wrapper.wrapDataSource(new MariaDbDataSource(Servers.jdbcUrl("STOCK_URL")));
    }

    @Bean
    LocalContainerEntityManagerFactoryBean entities(
        DataSource one, DataSource two, Environment environment) {
      return Depot.factory(
          environment.containsProperty("routed")
              ? Depot.router(Depot.SHARD::get, Map.of("a", two, "b", one))
              : two);
    }

    @Bean
    PlatformTransactionManager first(DataSource one) {
      return new DataSourceTransactionManager(one);
    }

    @Bean
    PlatformTransactionManager second(EntityManagerFactory entities, Environment environment) {
      return environment.containsProperty("subclass")
          ? new JpaTransactionManager(entities) {
            private static final long serialVersionUID = 1;
          }
          : new JpaTransactionManager(entities);
    }

    @Bean
    PlatformTransactionManager jta(CovenantTransactionManager transactions) {
      return new JtaTransactionManager(transactions, transactions);
    }
  }

  private final ApplicationContextRunner application =
      new ApplicationContextRunner()
          .withConfiguration(
              AutoConfigurations.of(
                  CovenantAutoConfiguration.class,
                  ClassUtils.resolveClassName("covenant.spring.FallbackManager", null)))
          .withUserConfiguration(TwoManagers.class)
          .withPropertyValues(
              "covenant.endpoint=" + Servers.endpoint(),
              "covenant.mode=local",
              "covenant.beans.orders=one",
              "covenant.beans.stock=two");

  @BeforeEach
  void fill() {
    Depot.SHARD.set("a");
    for (String database : List.of("orders", "stock")) {
      Servers.table(database, "crate", "(id int PRIMARY KEY, n int, version int)");
      Servers.sql(database, "INSERT INTO crate VALUES (0, 0, 0)");
    }
  }

  private record App(ApplicationContext context) {
    TransactionTemplate method(String manager) {
      return new TransactionTemplate(context.getBean(manager, PlatformTransactionManager.class));
    }

    EntityManager entities() {
      return SharedEntityManagerCreator.createSharedEntityManager(
          context.getBean(EntityManagerFactory.class));
    }

    Crate read(Supplier<Crate> work) {
      var reading = method("second");
      reading.setReadOnly(true);
      return reading.execute(status -> work.get());
    }

    /** It changes the entity after the read-only method that has found it. */
    Crate count() {
      Crate crate = read(() -> entities().find(Crate.class, 0));
      crate.n++;
      return crate;
    }

    /** It begins a transaction of its own only if none is running. */
    void countOnConnection() {
      try (Connection own = context.getBean("one", DataSource.class).getConnection()) {
        boolean isAlone = own.getAutoCommit();
        own.setAutoCommit(false);
        own.createStatement().execute("UPDATE crate SET n = n + 1");
        if (isAlone) {
          own.commit();
        }
      } catch (SQLException e) {
        throw new IllegalStateException(e);
      }
    }
  }

  @Test
  void inJtaModeAllManagersAndConnectionsShareTheTransaction() {
    application
        .withPropertyValues("covenant.mode=jta")
        .run(context -> {
          App app = new App(context);
          for (boolean commits : new boolean[] {false, true}) {
            app.method("first")
                .executeWithoutResult(status -> {
                  app.countOnConnection();
                  app.count();
                  if (!commits) {
                    status.setRollbackOnly();
                  }
                });
            assertThat(InDepot.counts()).isEqualTo(commits ? "1 1" : "0 0");
          }
        });
  }

  @ParameterizedTest
  @ValueSource(strings = {"routed=true", "subclass=true"})
  void inLocalModeAChangeThatNoSessionCanWriteIsRefusedUnlessItIsSaved(String kind) {
    application
        .withPropertyValues("covenant.mode=local", kind)
        .run(context -> {
          App app = new App(context);
          assertThatThrownBy(() -> app.method("jta").execute(status -> app.count()))
              .hasMessageContainingAll("Crate", "covenant.mode=jta");
          for (Propagation propagation : List.of(Propagation.REQUIRED, Propagation.REQUIRES_NEW)) {
            var saving = app.method("second");
            saving.setPropagationBehavior(propagation.value());
            app.method("jta")
                .executeWithoutResult(status -> {
                  Crate crate = app.count();
                  saving.execute(inner -> app.entities().merge(crate));
                });
          }
          assertThat(InDepot.counts()).isEqualTo("0 2");
        });
  }

  @Test
  void inLocalModeALoopOverManyEntitiesFlushesOnlyWhenThatMatters() {
    application
        .withPropertyValues("covenant.mode=local")
        .run(context -> {
          App app = new App(context);
          var statistics =
              context
                  .getBean(EntityManagerFactory.class)
                  .unwrap(SessionFactory.class)
                  .getStatistics();
          statistics.setStatisticsEnabled(true);
          var stock = new JdbcTemplate(context.getBean("two", DataSource.class));
          IntConsumer add =
              id ->
                  app.method("second")
                      .executeWithoutResult(status -> app.entities().persist(new Crate(id)));
          app.method("jta")
              .executeWithoutResult(status -> {
                app.count();
                IntStream.range(1, 500).forEach(add);
                assertThat(statistics.getFlushCount()).isLessThan(101);
                assertThat(stock.queryForObject("SELECT count(*) FROM crate", Integer.class))
                    .isEqualTo(500);
                add.accept(500);
                app.method("first").execute(other -> null);
                add.accept(501);
                app.entities().clear();
                IntStream.range(502, 700).forEach(add);
              });
          assertThat(Servers.sql("stock", "SELECT count(*) FROM crate")).containsExactly("700");
        });
  }

  @ParameterizedTest
  @ValueSource(strings = {"jta", "local"})
  void aNewTransactionDoesNotUseTheViewOfAUserTransaction(String mode) {
    application
        .withPropertyValues("covenant.mode=" + mode)
        .run(context -> {
          App app = new App(context);
          var factory = context.getBean(EntityManagerFactory.class);
          var apart = app.method("second");
          apart.setPropagationBehavior(Propagation.REQUIRES_NEW.value());
          try (EntityManager view = factory.createEntityManager()) {
            TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(view));
            context.getBean(UserTransaction.class).begin();
            app.count();
            apart.execute(status -> app.entities().find(Crate.class, 0).n += 5);
            context.getBean(UserTransaction.class).rollback();
          } finally {
            TransactionSynchronizationManager.unbindResource(factory);
          }
          assertThat(InDepot.counts()).isEqualTo("0 5");
          assertThat(TransactionSynchronizationManager.getResourceMap()).isEmpty();
        });
  }

  @Test
  void entitiesWithOneIdInTwoShardsAreNotOneRow() {
    application
        .withPropertyValues("covenant.mode=local", "routed=true")
        .run(context -> {
          App app = new App(context);
          app.method("jta")
              .executeWithoutResult(status -> {
                app.method("second").execute(inner -> app.entities().find(Crate.class, 0)).n++;
                Depot.SHARD.set("b");
                app.method("second").execute(inner -> app.entities().find(Crate.class, 0).n++);
              });
          assertThat(InDepot.counts()).isEqualTo("1 1");
        });
  }

  @Test
  void inLocalModeTheCallerOfAFailedReadOnlyMethodGoesOn() {
    application
        .withPropertyValues("covenant.mode=local")
        .run(context -> {
          App app = new App(context);
          Supplier<Crate> failing =
              () -> {
                throw new InDepot.Declined();
              };
          app.method("jta")
              .executeWithoutResult(status -> {
                assertThrows(InDepot.Declined.class, () -> app.read(() -> app.read(failing)));
                app.count();
              });
          assertThat(InDepot.counts()).isEqualTo("0 1");
        });
  }

  @ParameterizedTest
  @ValueSource(strings = {"jta", "local"})
  void aTransactionThatEndsByItsDeadlineSaysSo(String mode) {
    application
        .withPropertyValues("covenant.mode=" + mode)
        .run(context -> {
          App app = new App(context);
          var brief = app.method("jta");
          brief.setTimeout(1);
          var slow = app.method("first");
          slow.setName("slow");
          var orders = new JdbcTemplate(context.getBean("one", DataSource.class));
          assertThatThrownBy(() ->
                  brief.executeWithoutResult(status ->
                      assertThrows(
                          RuntimeException.class,
                          () ->
                              slow.executeWithoutResult(
                                  inner -> orders.execute("SELECT pg_sleep(30)")))))
              .hasMessageContaining("deadline has passed")
              .hasMessageNotContaining("REQUIRES_NEW");
        });
  }
}
