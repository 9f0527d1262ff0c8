package existing.same;

import com.alibaba.druid.pool.DruidDataSource;
import com.zaxxer.hikari.HikariDataSource;
import jakarta.persistence.Entity;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
import jakarta.persistence.JoinColumn;
import jakarta.persistence.OneToMany;
import jakarta.persistence.TableGenerator;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Primary;
import org.springframework.context.annotation.Profile;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;

/** An application with one database, which knows nothing of Covenant. */
@EnableAutoConfiguration
class Library {
  @Entity(name = "shelf")
  static class Shelf {
    @Id int id;
    String label;

    @OneToMany
    @JoinColumn(name = "shelf")
    List<Book> books = new ArrayList<>();

    Shelf() {}

    Shelf(int id) {
      this.id = id;
    }

    List<Integer> bookIds() {
      return books.stream().map(book -> book.id).sorted().toList();
    }
  }

  @Entity(name = "book")
  static class Book {
    @Id int id;
  }

  /** Hibernate takes each id in a transaction of its own. */
  @Entity(name = "loan")
  static class Loan {
    @Id
    @GeneratedValue(strategy = GenerationType.TABLE, generator = "loans")
    @TableGenerator(name = "loans", table = "loan_id", allocationSize = 1)
    long id;
  }

  record Event(Consumer<TransactionPhase> listener) {}

  @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
  void beforeCommit(Event event) {
    event.listener.accept(TransactionPhase.BEFORE_COMMIT);
  }

  @TransactionalEventListener
  void afterCommit(Event event) {
    event.listener.accept(TransactionPhase.AFTER_COMMIT);
  }

  @TransactionalEventListener(phase = TransactionPhase.AFTER_ROLLBACK)
  void afterRollback(Event event) {
    event.listener.accept(TransactionPhase.AFTER_ROLLBACK);
  }

  @Bean
  @Profile("druid")
  DruidDataSource druid(@Value("${spring.datasource.url}") String url) throws SQLException {
    DruidDataSource pool = new DruidDataSource();
    pool.setUrl(url);
    pool.setFilters("wall");
    return pool;
  }

  @Bean
  @Profile("jdbc")
  JdbcTransactionManager transactionManager(DataSource source) {
    return new JdbcTransactionManager(source);
  }

  @Bean
  @Profile("lazy")
  HikariDataSource pool(@Value("${spring.datasource.url}") String url) {
    HikariDataSource pool = new HikariDataSource();
    pool.setJdbcUrl(url);
    return pool;
  }

  @Bean
  @Primary
  @Profile("lazy")
  DataSource lazy(@Qualifier("pool") DataSource pool) {
    return new LazyConnectionDataSourceProxy(pool);
  }
}
