package covenant.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.springframework.test.web.servlet.request.MockMvcRequestBuilders.post;
import static org.springframework.test.web.servlet.setup.MockMvcBuilders.standaloneSetup;

import covenant.jta.Call;
import covenant.jta.Covenant;
import covenant.jta.http.CovenantFilter;
import covenant.testing.Servers;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import jakarta.persistence.PersistenceContext;
import java.util.concurrent.FutureTask;
import javax.sql.DataSource;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.support.OpenEntityManagerInViewInterceptor;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.servlet.handler.WebRequestHandlerInterceptorAdapter;

/** In a called service, open-in-view makes its EntityManager after the transaction has begun. */
class OpenInViewTest {
  @Entity(name = "spring_article")
  static class Article {
    @Id int id;
    int sold;
  }

  static class Entities {
    @Bean
    LocalContainerEntityManagerFactoryBean entities(DataSource orders) {
      var factory = new LocalContainerEntityManagerFactoryBean();
      factory.setDataSource(orders);
      factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
      factory.setManagedTypes(PersistenceManagedTypes.of(Article.class.getName()));
      return factory;
    }
  }

  @RestController
  static class Shop {
    @PersistenceContext EntityManager entities;
    @Autowired PlatformTransactionManager spring;

    /** Spring Data's findById and save have these two transactions. */
    @PostMapping("/sell")
    void sell() {
      TransactionTemplate reading = new TransactionTemplate(spring);
      reading.setReadOnly(true);
      Article article = reading.execute(status -> entities.find(Article.class, 1));
      article.sold++;
      new TransactionTemplate(spring).execute(status -> entities.merge(article));
    }
  }

  static class OwnPool {
    @Bean
    DataSource pool() {
      return new DriverManagerDataSource(Servers.jdbcUrl("ORDERS_URL"));
    }

    @Bean
    JpaTransactionManager manager(EntityManagerFactory factory) {
      return new JpaTransactionManager(factory);
    }
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void aWriteAfterAReadOnlyMethodIsCommitted(boolean hasOwnPool) {
    Servers.table("orders", "spring_article", "(id int, sold int)");
    Servers.sql("orders", "INSERT INTO spring_article VALUES (1, 0)");
    new ApplicationContextRunner()
        .withConfiguration(AutoConfigurations.of(CovenantAutoConfiguration.class))
        .withUserConfiguration(Entities.class, Shop.class)
        .withUserConfiguration(hasOwnPool ? new Class<?>[] {OwnPool.class} : new Class<?>[0])
        .withPropertyValues(
            "covenant.endpoint=" + Servers.endpoint(),
            hasOwnPool ? "covenant.mode=local" : "covenant.mode=jta",
            hasOwnPool
                ? "covenant.primary=orders"
                : "covenant.databases.orders.url=" + Servers.jdbcUrl("ORDERS_URL"))
        .run(context -> {
          Covenant covenant = context.getBean(Covenant.class);
          var inView = new OpenEntityManagerInViewInterceptor();
          inView.setEntityManagerFactory(context.getBean(EntityManagerFactory.class));
          var service =
              standaloneSetup(context.getBean(Shop.class))
                  .addInterceptors(new WebRequestHandlerInterceptorAdapter(inView))
                  .addFilters(new CovenantFilter(covenant))
                  .build();
          covenant.run(
              null,
              transaction -> {
                Call call = transaction.call();
                var request = post("/sell").header(Call.CONTEXT_HEADER, call.context());
                var answer = new FutureTask<>(() -> service.perform(request).andReturn());
                new Thread(answer).start();
                assertThat(answer.get().getResponse().getContentAsString()).isEmpty();
                call.accept(answer.get().getResponse().getHeader(Call.RECEIPT_HEADER));
                return null;
              });
        });
    assertThat(Servers.sql("orders", "SELECT sold FROM spring_article")).containsExactly("1");
  }
}
