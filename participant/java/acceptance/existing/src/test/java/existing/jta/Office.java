package existing.jta;

import jakarta.persistence.CascadeType;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.FetchType;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
import jakarta.persistence.ManyToOne;
import jakarta.persistence.OneToMany;
import jakarta.persistence.PersistenceContext;
import jakarta.transaction.UserTransaction;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.annotation.Bean;
import org.springframework.data.jpa.repository.JpaRepository;
import org.springframework.data.jpa.repository.Modifying;
import org.springframework.data.jpa.repository.Query;
import org.springframework.data.jpa.repository.config.EnableJpaRepositories;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jms.annotation.JmsListener;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionTemplate;

/** An application with a queue and entities, which was written for any JTA provider. */
@EnableAutoConfiguration
@EnableJpaRepositories(considerNestedRepositories = true)
class Office {
  @Entity(name = "ticket")
  static class Ticket {
    @Id int id;
    String state = "open";
    String owner = "none";

    @OneToMany(
        mappedBy = "ticket",
        cascade = CascadeType.ALL,
        orphanRemoval = true,
        fetch = FetchType.EAGER)
    List<Remark> remarks = new ArrayList<>();

    Ticket() {}

    Ticket(int id) {
      this.id = id;
    }

    public Ticket close() {
      state = "closed";
      return this;
    }

    public Ticket assign() {
      owner = "desk";
      return this;
    }

    public Remark remark() {
      Remark remark = new Remark();
      remark.ticket = this;
      remarks.add(remark);
      return remark;
    }
  }

  @Entity(name = "remark")
  static class Remark {
    @Id
    @GeneratedValue(strategy = GenerationType.IDENTITY)
    Long id;

    @ManyToOne Ticket ticket;
  }

  interface Tickets extends JpaRepository<Ticket, Integer> {
    Ticket findByState(String state);

    @Modifying
    @Transactional
    @Query("UPDATE ticket SET state = 'closed'")
    void closeAll();
  }

  /** The work for the next message, and how its transaction ends. */
  record Job(Runnable work, CompletableFuture<Throwable> failure) {}

  private static final ThreadLocal<Job> RUNNING = new ThreadLocal<>();
  final AtomicReference<Job> next = new AtomicReference<>();

  @Autowired Tickets tickets;
  @Autowired JdbcTemplate jdbc;
  @Autowired JmsTemplate jms;
  @Autowired TransactionTemplate service;
  @Autowired UserTransaction user;
  @Autowired EntityManagerFactory factory;
  @PersistenceContext EntityManager entities;

  /** A message that comes again finds no work. */
  @JmsListener(destination = "jobs")
  void listen() {
    Job job = next.getAndSet(null);
    try {
      if (job != null) {
        job.work.run();
      }
    } finally {
      RUNNING.set(job);
    }
  }

  /** Spring Boot gives it to each manager, so no job ends unless that includes the listeners'. */
  @Bean
  static TransactionExecutionListener outcomes() {
    return new TransactionExecutionListener() {
      @Override
      public void afterCommit(TransactionExecution transaction, Throwable failure) {
        if (RUNNING.get() != null) {
          RUNNING.get().failure.complete(failure);
        }
      }

      @Override
      public void afterRollback(TransactionExecution transaction, Throwable failure) {
        afterCommit(transaction, new IllegalStateException("rolled back"));
      }
    };
  }

  Ticket first() {
    return tickets.findById(1).orElseThrow();
  }

  void inMethod(Runnable work) {
    service.executeWithoutResult(status -> work.run());
  }
}
