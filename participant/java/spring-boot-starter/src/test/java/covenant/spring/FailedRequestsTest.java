package covenant.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.springframework.test.web.servlet.request.MockMvcRequestBuilders.post;
import static org.springframework.test.web.servlet.setup.MockMvcBuilders.webAppContextSetup;

import covenant.jta.Covenant;
import covenant.testing.Servers;
import covenant.testing.Tap;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.transaction.Synchronization;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.SocketException;
import java.sql.Connection;
import java.time.Duration;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.WebApplicationContextRunner;
import org.springframework.http.ResponseEntity;
import org.springframework.test.web.reactive.server.WebTestClient;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.bind.annotation.RestControllerAdvice;
import org.springframework.web.servlet.config.annotation.EnableWebMvc;
import org.springframework.web.servlet.config.annotation.WebMvcConfigurationSupport;

class FailedRequestsTest {
  @RestController
  record Shop(Covenant covenant, PlatformTransactionManager spring, DataSource orders, Tap tap) {
    @PostMapping("/buy")
    void buy() {
      new TransactionTemplate(spring)
          .executeWithoutResult(status -> covenant.transaction().setRollbackOnly());
    }

    @PostMapping("/cut-before-commit")
    void cutBeforeCommit() throws Exception {
      covenant.run(null, transaction -> useAndCut());
    }

    @PostMapping("/cut-before-statement")
    void cutBeforeStatement() throws Exception {
      covenant.run(null, transaction -> useAndCut().createStatement().execute("SELECT 1"));
    }

    @PostMapping("/flush")
    void flush() {
      new TransactionTemplate(spring)
          .executeWithoutResult(status ->
              covenant.transactionManager().registerInterposedSynchronization(FAILING_FLUSH));
    }

    private Connection useAndCut() throws Exception {
      Connection connection = orders.getConnection();
      connection.createStatement().execute("CREATE TEMPORARY TABLE written (id int)");
      tap.cut();
      return connection;
    }
  }

  private static final Synchronization FAILING_FLUSH =
      new Synchronization() {
        @Override
        public void beforeCompletion() {
          throw new UncheckedIOException(new SocketException("Broken pipe"));
        }

        @Override
        public void afterCompletion(int status) {}
      };

  @EnableWebMvc
  static class Usual {}

  /** With such a configuration, Spring asks no WebMvcConfigurer. */
  static class OwnConfiguration extends WebMvcConfigurationSupport {}

  @EnableWebMvc
  @RestControllerAdvice
  static class Rethrowing {
    @ExceptionHandler
    void handle(Exception error) throws Exception {
      throw error;
    }
  }

  @EnableWebMvc
  @RestControllerAdvice
  static class Answering {
    @ExceptionHandler
    ResponseEntity<String> handle(Exception error, HttpServletRequest request) {
      return ResponseEntity.status(Integer.parseInt(request.getParameter("status"))).body("sorry");
    }
  }

  private final Tap tap = new Tap(Servers.variable("ORDERS_URL"));

  FailedRequestsTest() throws IOException {}

  @AfterEach
  void close() throws IOException {
    tap.close();
  }

  private WebApplicationContextRunner shopWith(Class<?>... configurations) {
    return new WebApplicationContextRunner()
        .withConfiguration(AutoConfigurations.of(CovenantAutoConfiguration.class))
        .withUserConfiguration(Shop.class)
        .withUserConfiguration(configurations)
        .withBean(Tap.class, () -> tap)
        .withPropertyValues(
            "covenant.databases.orders.url=" + tap.redirect(Servers.jdbcUrl("ORDERS_URL")),
            "covenant.databases.orders.hikari.maximum-pool-size=1");
  }

  @ParameterizedTest
  @ValueSource(classes = {Usual.class, OwnConfiguration.class, Rethrowing.class})
  void aTransactionThatFailsReachesTheServerWhichAnswers500(Class<?> configuration) {
    shopWith(configuration)
        .run(context -> {
          var mvc = webAppContextSetup(context).build();
          assertThatThrownBy(() -> mvc.perform(post("/buy")))
              .hasStackTraceContaining("ROLLBACK_ONLY");
          assertThatThrownBy(() -> mvc.perform(post("/cut-before-statement")))
              .hasStackTraceContaining("DATABASE_UNREACHABLE");
        });
  }

  /**
   * The starter has no code for WebFlux, so this shows that the errors themselves mislead nobody.
   */
  @ParameterizedTest
  @ValueSource(strings = {"/buy", "/cut-before-commit", "/flush"})
  void webFluxAnswers500(String path) {
    shopWith()
        .run(context ->
            WebTestClient.bindToController(context.getBean(Shop.class))
                .controllerAdvice(new Rethrowing())
                .configureClient()
                .responseTimeout(Duration.ofSeconds(60))
                .build()
                .post()
                .uri(path)
                .exchange()
                .expectStatus()
                .isEqualTo(500));
  }

  @ParameterizedTest
  @ValueSource(ints = {200, 409})
  void theAnswerOfTheApplicationsHandlerStays(int code) {
    shopWith(Answering.class)
        .run(context ->
            webAppContextSetup(context)
                .build()
                .perform(post("/cut-before-statement?status=" + code))
                .andExpect(result -> assertThat(result.getResponse().getStatus()).isEqualTo(code)));
  }
}
