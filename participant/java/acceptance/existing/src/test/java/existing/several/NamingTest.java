package existing.several;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import covenant.spring.CovenantAutoConfiguration;
import covenant.testing.Servers;
import jakarta.persistence.EntityManagerFactory;
import java.util.List;
import java.util.Map;
import javax.sql.DataSource;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.annotation.Bean;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.ClassUtils;

/** How the properties name pools, and what the start says if they cannot. */
class NamingTest {
  private static final String COUNT = "UPDATE crate SET n = n + 1";

  private final ApplicationContextRunner bare =
      new ApplicationContextRunner()
          .withConfiguration(
              AutoConfigurations.of(
                  CovenantAutoConfiguration.class,
                  ClassUtils.resolveClassName("covenant.spring.FallbackManager", null)))
          .withPropertyValues("covenant.endpoint=" + Servers.endpoint(), "covenant.mode=local");

  @BeforeEach
  void fill() {
    for (String database : List.of("orders", "stock")) {
      Servers.table(database, "crate", "(n int)");
      Servers.sql(database, "INSERT INTO crate VALUES (0)");
    }
  }

  private static DataSource pool(String variable) {
    return new DriverManagerDataSource(Servers.jdbcUrl(variable));
  }

  /** Runs the work in a transaction that fails, and then in one that commits. */
  private static void assertAtomic(PlatformTransactionManager manager, Runnable work) {
    var method = new TransactionTemplate(manager);
    method.executeWithoutResult(status -> {
      work.run();
      status.setRollbackOnly();
    });
    method.executeWithoutResult(status -> work.run());
    assertThat(Servers.sql("orders", "SELECT n FROM crate")).containsExactly("1");
    assertThat(Servers.sql("stock", "SELECT n FROM crate")).containsExactly("1");
  }

  /** It has no manager and no primary bean, and finds its pools by the names of parameters. */
  static class ByName {
    @Bean
    DataSource one() {
      return pool("ORDERS_URL");
    }

    @Bean
    DataSource two() {
      return pool("STOCK_URL");
    }

    @Bean
    Runnable work(DataSource one, DataSource two) {
      return () -> List.of(one, two).forEach(pool -> new JdbcTemplate(pool).update(COUNT));
    }
  }

  @Test
  void thePrimaryDatabaseDoesNotTakeThePlaceOfAPoolThatIsInjectedByName() {
    bare.withUserConfiguration(ByName.class)
        .withPropertyValues(
            "covenant.beans.orders=one", "covenant.beans.stock=two", "covenant.primary=orders")
        .run(context ->
            assertAtomic(
                context.getBean(PlatformTransactionManager.class),
                context.getBean(Runnable.class)));
  }

  /** Its pools are no beans. */
  static class Routed {
    @Bean
    DataSource router() {
      return Depot.router(
          Depot.SHARD::get,
          Map.of(
              "a", pool("ORDERS_URL"), "b", pool("STOCK_URL"), "copy", pool("OTHER_ORDERS_URL")));
    }

    @Bean
    DataSourceTransactionManager manager(DataSource router) {
      return new DataSourceTransactionManager(router);
    }
  }

  @Test
  void aRouterIsNoDatabaseAndItsPoolsAreNamedByTheirKeys() {
    var routed = bare.withUserConfiguration(Routed.class);
    String cure = "[router/a, router/b, router/copy]";
    routed
        .withPropertyValues("covenant.primary=orders")
        .run(context -> assertThat(context).getFailure().hasStackTraceContaining(cure));
    routed
        .withPropertyValues("covenant.beans.orders=router/c")
        .run(context -> assertThat(context).getFailure().hasStackTraceContaining(cure));
    var named =
        routed.withPropertyValues(
            "covenant.beans.orders=router/a", "covenant.beans.stock=router/b");
    named.run(context -> assertThat(context).getFailure().hasStackTraceContaining(cure));
    named
        .withPropertyValues("covenant.outside=router/copy")
        .run(context -> {
          Depot.SHARD.set("a");
          assertAtomic(
              context.getBean(DataSourceTransactionManager.class),
              () -> {
                new JdbcTemplate(context.getBean(DataSource.class)).update(COUNT);
                context.getBean("stockJdbcTemplate", JdbcTemplate.class).update(COUNT);
              });
        });
  }

  /** Neither the pool nor the replica is a bean. */
  static class Lazy {
    @Bean
    DataSource lazy() {
      var lazy = new LazyConnectionDataSourceProxy(pool("ORDERS_URL"));
      lazy.setReadOnlyDataSource(pool("OTHER_ORDERS_URL"));
      return lazy;
    }

    @Bean
    DataSourceTransactionManager manager(DataSource lazy) {
      return new DataSourceTransactionManager(lazy);
    }
  }

  @Test
  void aLazyProxyWithAReplicaCanBeThePrimaryDatabase() {
    bare.withUserConfiguration(Lazy.class)
        .withPropertyValues(
            "covenant.primary=orders",
            "covenant.databases.stock.url=" + Servers.jdbcUrl("STOCK_URL"))
        .run(context -> {
          var manager = context.getBean(PlatformTransactionManager.class);
          var orders = new JdbcTemplate(context.getBean("lazy", DataSource.class));
          var reading = new TransactionTemplate(manager);
          reading.setReadOnly(true);
          String read =
              reading.execute(
                  status -> orders.queryForObject("SELECT current_database()", String.class));
          assertThat(read).isEqualTo("other");
          assertAtomic(
              manager,
              () -> {
                orders.update(COUNT);
                context.getBean("stockJdbcTemplate", JdbcTemplate.class).update(COUNT);
              });
        });
  }

  /** The starter makes its pools, so its factories use JTA. */
  static class OnStartersPools {
    @Bean
    LocalContainerEntityManagerFactoryBean entities(@Qualifier("stock") DataSource stock) {
      return Depot.factory(stock);
    }

    @Bean
    PlatformTransactionManager first(@Qualifier("orders") DataSource orders) {
      return new DataSourceTransactionManager(orders);
    }

    @Bean
    PlatformTransactionManager second(EntityManagerFactory entities) {
      return new JpaTransactionManager(entities);
    }
  }

  @Test
  void onTheStartersPoolsAWriteInsideAReadOnlyMethodIsRefused() {
    Servers.table("stock", "crate", "(id int, n int, version int)");
    bare.withUserConfiguration(OnStartersPools.class)
        .withPropertyValues(
            "covenant.mode=jta",
            "covenant.databases.orders.url=" + Servers.jdbcUrl("ORDERS_URL"),
            "covenant.databases.stock.url=" + Servers.jdbcUrl("STOCK_URL"))
        .run(context -> {
          var reading =
              new TransactionTemplate(context.getBean("first", PlatformTransactionManager.class));
          reading.setReadOnly(true);
          var writing =
              new TransactionTemplate(context.getBean("second", PlatformTransactionManager.class));
          var entities =
              SharedEntityManagerCreator.createSharedEntityManager(
                  context.getBean(EntityManagerFactory.class));
          Runnable add =
              () -> writing.executeWithoutResult(status -> entities.persist(new Depot.Crate(1)));
          assertThat(
                  assertThrows(
                      DataAccessException.class,
                      () -> reading.executeWithoutResult(status -> add.run())))
              .hasStackTraceContaining("READ ONLY");
          add.run();
        });
    assertThat(Servers.sql("stock", "SELECT id FROM crate")).containsExactly("1");
  }
}
