package existing.dynamic;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.baomidou.dynamic.datasource.DynamicRoutingDataSource;
import com.baomidou.dynamic.datasource.annotation.DS;
import com.baomidou.dynamic.datasource.annotation.DSTransactional;
import com.baomidou.dynamic.datasource.provider.DynamicDataSourceProvider;
import com.baomidou.dynamic.datasource.spring.boot.autoconfigure.DynamicDataSourceAutoConfiguration;
import covenant.jta.Covenant;
import covenant.jta.UnknownOutcomeException;
import covenant.spring.CovenantAutoConfiguration;
import covenant.testing.Servers;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import jakarta.transaction.HeuristicMixedException;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.apache.ibatis.annotations.Insert;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.mybatis.spring.SqlSessionFactoryBean;
import org.mybatis.spring.SqlSessionTemplate;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.autoconfigure.aop.AopAutoConfiguration;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** The pools behind baomidou's dynamic-datasource take part by properties alone. */
class DynamicTest {
  private static final String ADD = "INSERT INTO packet VALUES (1)";
  private static final String POOL = "spring.datasource.dynamic.datasource.%s.url=%s";

  static class Routes {
    /** It is the group of stock_1. */
    @DS("stock")
    public void inStock(Runnable work) {
      work.run();
    }

    @DSTransactional
    public void inRoutersTransaction(Runnable work) {
      work.run();
    }

    @DS("copy")
    public void inCopy(Runnable work) {
      work.run();
    }
  }

  @Entity(name = "packet")
  static class Packet {
    @Id int n = 1;
  }

  interface Packets {
    @Insert(ADD)
    void add();
  }

  static class OnJdbc {
    @Bean
    PlatformTransactionManager manager(DataSource router) {
      return new JdbcTransactionManager(router);
    }
  }

  static class OnJpa {
    @Bean
    LocalContainerEntityManagerFactoryBean entities(DataSource router) {
      var factory = new LocalContainerEntityManagerFactoryBean();
      factory.setDataSource(router);
      factory.setPackagesToScan(getClass().getPackageName());
      factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
      return factory;
    }

    @Bean
    PlatformTransactionManager manager(EntityManagerFactory entities) {
      return new JpaTransactionManager(entities);
    }
  }

  private final ApplicationContextRunner unnamed =
      new ApplicationContextRunner()
          .withConfiguration(
              AutoConfigurations.of(
                  CovenantAutoConfiguration.class,
                  DynamicDataSourceAutoConfiguration.class,
                  AopAutoConfiguration.class))
          .withUserConfiguration(Routes.class)
          .withPropertyValues(
              "covenant.endpoint=" + Servers.endpoint(),
              "covenant.mode=local",
              "spring.datasource.dynamic.hikari.max-pool-size=2",
              POOL.formatted("master", Servers.jdbcUrl("ORDERS_URL")),
              POOL.formatted("stock_1", Servers.jdbcUrl("STOCK_URL")),
              POOL.formatted("copy", Servers.jdbcUrl("OTHER_ORDERS_URL")));
  private final ApplicationContextRunner named =
      unnamed.withPropertyValues(
          "covenant.beans.orders=dataSource/master",
          "covenant.beans.stock=dataSource/stock_1",
          "covenant.outside=dataSource/copy");

  @BeforeEach
  void empty() {
    Servers.table("orders", "packet", "(n int)");
    Servers.table("stock", "packet", "(n int)");
  }

  private static String counts() {
    return Servers.sql("orders", "SELECT n FROM packet").size()
        + " "
        + Servers.sql("stock", "SELECT n FROM packet").size();
  }

  private record App(ApplicationContext context) {
    Routes routes() {
      return context.getBean(Routes.class);
    }

    JdbcTemplate jdbc() {
      return new JdbcTemplate(context.getBean(DataSource.class));
    }

    void add() {
      jdbc().update(ADD);
    }

    void addOnConnection() {
      try (Connection own = context.getBean(DataSource.class).getConnection()) {
        own.createStatement().execute(ADD);
      } catch (SQLException e) {
        throw new IllegalStateException(e);
      }
    }

    void inMethod(Runnable work) {
      new TransactionTemplate(context.getBean(PlatformTransactionManager.class))
          .executeWithoutResult(status -> work.run());
    }

    void inRun(Runnable work) {
      try {
        context
            .getBean(Covenant.class)
            .run(
                null,
                transaction -> {
                  work.run();
                  return null;
                });
      } catch (UnknownOutcomeException | HeuristicMixedException e) {
        throw new AssertionError(e);
      }
    }
  }

  private void assertAtomic(App app, Consumer<Runnable> transaction, Runnable add) {
    empty();
    Runnable work =
        () -> {
          app.routes().inStock(add);
          add.run();
          app.routes().inStock(add);
        };
    assertThatThrownBy(() ->
            transaction.accept(() -> {
              work.run();
              throw new IllegalArgumentException("declined");
            }))
        .hasMessage("declined");
    assertThat(counts()).isEqualTo("0 0");
    transaction.accept(work);
    assertThat(counts()).isEqualTo("1 2");
  }

  @ParameterizedTest
  @ValueSource(strings = {"jta", "local"})
  void eachStatementGoesWhereItsAnnotationSays(String mode) {
    named
        .withUserConfiguration(OnJdbc.class)
        .withPropertyValues("covenant.mode=" + mode)
        .run(context -> {
          App app = new App(context);
          var router = context.getBean(DynamicRoutingDataSource.class);
          var myBatis = new SqlSessionFactoryBean();
          myBatis.setDataSource(router);
          myBatis.getObject().getConfiguration().addMapper(Packets.class);
          Packets packets = new SqlSessionTemplate(myBatis.getObject()).getMapper(Packets.class);
          for (Runnable add :
              List.<Runnable>of(
                  app::add, app::addOnConnection, packets::add, () -> app.inMethod(app::add))) {
            assertAtomic(app, app::inMethod, add);
            assertAtomic(app, app::inRun, add);
          }

          List<String> read = new ArrayList<>();
          Runnable reading =
              () ->
                  app.routes()
                      .inCopy(() ->
                          read.add(
                              app.jdbc()
                                  .queryForObject("SELECT current_database()", String.class)));
          reading.run();
          app.inMethod(() -> {
            app.add();
            reading.run();
          });
          assertThat(read)
              .containsExactly("other", Servers.sql("orders", "SELECT current_database()").get(0));

          assertThatThrownBy(() ->
                  app.inMethod(() -> {
                    app.add();
                    app.routes().inCopy(packets::add);
                  }))
              .hasStackTraceContaining("its pool has no name");

          empty();
          var later =
              new TransactionSynchronization() {
                @Override
                public void afterCommit() {
                  app.routes().inStock(app::add);
                }
              };
          app.inMethod(() -> TransactionSynchronizationManager.registerSynchronization(later));
          assertThat(counts()).isEqualTo("0 1");

          router.addDataSource(
              "stock_1", new DriverManagerDataSource(Servers.jdbcUrl("STOCK_URL")));
          assertThatThrownBy(() -> app.inMethod(() -> app.routes().inStock(app::add)))
              .hasStackTraceContaining("was added after the start");
        });
  }

  @ParameterizedTest
  @ValueSource(strings = {"jta", "local"})
  void anEntityIsNotWrittenToAnotherDatabase(String mode) {
    named
        .withUserConfiguration(OnJpa.class)
        .withPropertyValues("covenant.mode=" + mode)
        .run(context -> {
          App app = new App(context);
          var entities =
              SharedEntityManagerCreator.createSharedEntityManager(
                  context.getBean(EntityManagerFactory.class));
          Runnable add = () -> app.inMethod(() -> entities.persist(new Packet()));
          Servers.sql("stock", ADD);
          for (Runnable work :
              List.of(add, () -> entities.remove(entities.find(Packet.class, 1)))) {
            assertThatThrownBy(() -> app.inMethod(() -> app.routes().inStock(work)))
                .hasStackTraceContaining("inside Covenant.run");
          }
          assertThat(counts()).isEqualTo("0 1");
          assertAtomic(app, app::inRun, add);
        });
  }

  static class Lazy {
    @Bean
    DataSource dataSource(List<DynamicDataSourceProvider> providers) throws Exception {
      var router = new DynamicRoutingDataSource(providers);
      router.afterPropertiesSet();
      return new Closing(router);
    }

    static class Closing extends LazyConnectionDataSourceProxy implements DisposableBean {
      Closing(DataSource router) {
        super(router);
      }

      @Override
      public void destroy() throws Exception {
        unwrap(DynamicRoutingDataSource.class).destroy();
      }
    }
  }

  @Test
  void aRouterBehindALazyProxyFollowsToo() {
    named
        .withUserConfiguration(Lazy.class, OnJdbc.class)
        .run(context -> {
          App app = new App(context);
          assertAtomic(app, app::inMethod, app::add);
        });
  }

  @Test
  void aRouterThatIsNamedAsOneDatabaseStopsTheStart() {
    unnamed
        .withUserConfiguration(OnJdbc.class)
        .withPropertyValues("covenant.primary=orders")
        .run(context ->
            assertThat(context)
                .getFailure()
                .hasStackTraceContaining(
                    "[dataSource/copy, dataSource/master, dataSource/stock_1]"));
  }

  @Test
  void whatWouldEndOnlyAPartOfTheWorkIsRefused() {
    named
        .withUserConfiguration(OnJdbc.class)
        .withPropertyValues("covenant.mode=local")
        .run(context -> {
          App app = new App(context);
          assertThatThrownBy(() -> app.routes().inRoutersTransaction(() -> app.inMethod(app::add)))
              .hasStackTraceContaining("use @Transactional in its place");
          var method = new TransactionTemplate(context.getBean(PlatformTransactionManager.class));
          Consumer<TransactionStatus> undoing =
              status -> {
                Object savepoint = status.createSavepoint();
                app.routes().inStock(app::add);
                status.rollbackToSavepoint(savepoint);
              };
          assertThatThrownBy(() -> method.executeWithoutResult(undoing))
              .hasStackTraceContaining("use a NESTED method");
          assertThat(counts()).isEqualTo("0 0");
        });
  }

  @ParameterizedTest
  @ValueSource(strings = {"jta", "local"})
  void aNestedMethodUndoesItsWorkInAllPools(String mode) {
    named
        .withUserConfiguration(OnJdbc.class)
        .withPropertyValues("covenant.mode=" + mode)
        .run(context -> {
          App app = new App(context);
          var nested = new TransactionTemplate(context.getBean(PlatformTransactionManager.class));
          nested.setPropagationBehavior(Propagation.NESTED.value());
          app.inMethod(() -> {
            app.add();
            nested.executeWithoutResult(status -> {
              app.add();
              app.routes().inStock(app::add);
              status.setRollbackOnly();
            });
            app.routes().inStock(app::add);
          });
          assertThat(counts()).isEqualTo("1 1");
        });
  }

  @Test
  void aPoolWithoutANameStopsTheStart() {
    unnamed
        .withUserConfiguration(OnJdbc.class)
        .withPropertyValues("covenant.beans.orders=dataSource/master")
        .run(context ->
            assertThat(context)
                .getFailure()
                .hasMessageContaining("[dataSource/copy, dataSource/master, dataSource/stock_1]"));
  }
}
