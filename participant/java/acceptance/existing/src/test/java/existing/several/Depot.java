package existing.several;

import com.zaxxer.hikari.HikariDataSource;
import covenant.testing.Servers;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import jakarta.persistence.Version;
import java.util.Map;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.hibernate.annotations.Cache;
import org.hibernate.annotations.CacheConcurrencyStrategy;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Primary;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The usual wirings of two databases and a replica. It knows nothing of Covenant. */
class Depot {
  static final ThreadLocal<String> SHARD = new ThreadLocal<>();

  @Entity(name = "crate")
  @Cache(usage = CacheConcurrencyStrategy.READ_WRITE)
  static class Crate {
    @Id int id;
    int n;
    @Version Integer version;

    Crate() {}

    Crate(int id) {
      this.id = id;
    }

    int n() {
      return n;
    }
  }

  static HikariDataSource pool(String variable) {
    HikariDataSource pool = new HikariDataSource();
    pool.setJdbcUrl(Servers.jdbcUrl(variable));
    pool.setMaximumPoolSize(3);
    return pool;
  }

  static AbstractRoutingDataSource router(Supplier<Object> key, Map<Object, Object> targets) {
    AbstractRoutingDataSource router =
        new AbstractRoutingDataSource() {
          @Override
          protected Object determineCurrentLookupKey() {
            return key.get();
          }
        };
    router.setTargetDataSources(targets);
    router.afterPropertiesSet();
    return router;
  }

  static LocalContainerEntityManagerFactoryBean factory(DataSource source) {
    var factory = new LocalContainerEntityManagerFactoryBean();
    factory.setDataSource(source);
    factory.setPackagesToScan(Crate.class.getPackageName());
    factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
    factory.getJpaPropertyMap().put("hibernate.cache.use_second_level_cache", false);
    return factory;
  }

  @Bean
  @Primary
  HikariDataSource firstPool() {
    return pool("ORDERS_URL");
  }

  @Bean
  @Qualifier("warehouse")
  HikariDataSource secondPool() {
    return pool("STOCK_URL");
  }

  /** It is another database here, so that a test sees where a statement went. */
  @Bean
  HikariDataSource replica() {
    return pool("OTHER_ORDERS_URL");
  }

  /** It has the qualifier that the starter gives to its own template. */
  @Bean
  JdbcTemplate stock(@Qualifier("warehouse") DataSource pool) {
    return new JdbcTemplate(pool);
  }

  @Bean
  LocalContainerEntityManagerFactoryBean firstEntities(@Qualifier("firstPool") DataSource pool) {
    return factory(pool);
  }

  @Bean
  LocalContainerEntityManagerFactoryBean secondEntities(@Qualifier("secondPool") DataSource pool) {
    var factory = factory(pool);
    factory
        .getJpaPropertyMap()
        .putAll(
            Map.of(
                "hibernate.cache.use_second_level_cache",
                true,
                "hibernate.javax.cache.missing_cache_strategy",
                "create"));
    return factory;
  }

  @Bean
  JpaTransactionManager first(@Qualifier("firstEntities") EntityManagerFactory factory) {
    return new JpaTransactionManager(factory);
  }

  @Bean
  JpaTransactionManager second(@Qualifier("secondEntities") EntityManagerFactory factory) {
    return new JpaTransactionManager(factory);
  }

  /** Row-level security is often set up like this. */
  @Bean
  DataSourceTransactionManager tenants(DataSource pool) {
    return new DataSourceTransactionManager(pool) {
      private static final long serialVersionUID = 1;

      @Override
      protected void doBegin(Object transaction, TransactionDefinition definition) {
        super.doBegin(transaction, definition);
        new JdbcTemplate(pool).execute("SET LOCAL depot.tenant = 'north'");
      }
    };
  }

  @Bean
  DataSource routerPool(DataSource pool, @Qualifier("replica") DataSource replica) {
    return new LazyConnectionDataSourceProxy(
        router(
            TransactionSynchronizationManager::isCurrentTransactionReadOnly,
            Map.of(false, pool, true, replica)));
  }

  @Bean
  DataSourceTransactionManager router(@Qualifier("routerPool") DataSource source) {
    return new DataSourceTransactionManager(source);
  }

  @Bean
  DataSource lazyPool(DataSource pool, @Qualifier("replica") DataSource replica) {
    var lazy = new LazyConnectionDataSourceProxy(pool);
    lazy.setReadOnlyDataSource(replica);
    return lazy;
  }

  @Bean
  DataSourceTransactionManager lazy(@Qualifier("lazyPool") DataSource source) {
    return new DataSourceTransactionManager(source);
  }

  @Bean
  DataSource shardsPool(DataSource pool, @Qualifier("stock") DataSource stock) {
    return router(SHARD::get, Map.of("orders", pool, "stock", stock));
  }

  @Bean
  DataSourceTransactionManager shards(@Qualifier("shardsPool") DataSource source) {
    return new DataSourceTransactionManager(source);
  }
}
