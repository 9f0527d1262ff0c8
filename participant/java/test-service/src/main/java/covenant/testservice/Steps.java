package covenant.testservice;

import static java.nio.charset.StandardCharsets.UTF_8;

import covenant.jta.Covenant;
import covenant.jta.CovenantTransaction;
import covenant.spring.CovenantInterceptor;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.Writer;
import java.net.URI;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import org.apache.commons.logging.LogFactory;
import org.springframework.core.task.SimpleAsyncTaskExecutor;
import org.springframework.http.MediaType;
import org.springframework.http.client.SimpleClientHttpRequestFactory;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.util.function.SingletonSupplier;
import org.springframework.web.client.RestClient;

/** Runs steps as an application's code would. */
class Steps {
  private static final Duration MAX_WAIT = Duration.ofSeconds(60);
  private static final Executor THREADS = new SimpleAsyncTaskExecutor("call-");

  private final Covenant covenant;

  // They are made at their first use, because that takes a good part of a second.
  private final SingletonSupplier<RestClient> services;
  private final SingletonSupplier<RestClient> plain = SingletonSupplier.of(Steps::plainClient);

  Steps(Covenant covenant, CovenantInterceptor interceptor) {
    this.covenant = covenant;
    this.services =
        SingletonSupplier.of(() -> RestClient.builder().apply(interceptor::applyTo).build());
  }

  private static RestClient plainClient() {
    SimpleClientHttpRequestFactory factory = new SimpleClientHttpRequestFactory();
    factory.setReadTimeout(MAX_WAIT);
    return RestClient.builder().requestFactory(factory).build();
  }

  @Transactional
  public void run(List<Step> steps) {
    steps.forEach(this::runOrSwallow);
  }

  /** It returns a value, so that it can be a block. */
  private Void runOrSwallow(Step step) {
    try {
      run(step);
    } catch (RuntimeException e) {
      if (!Boolean.TRUE.equals(step.swallow())) {
        throw e;
      }
      LogFactory.getLog(Steps.class).warn("swallowed: " + e);
    }
    return null;
  }

  private void runBeside(List<Step> calls, List<Step> steps) {
    CovenantTransaction transaction = covenant.transaction();
    var all =
        CompletableFuture.allOf(
            calls.stream()
                .map(call -> transaction.inParallel(THREADS, same -> runOrSwallow(call)))
                .toArray(CompletableFuture<?>[]::new));
    try {
      run(steps);
    } finally {
      all.exceptionally(error -> null).join();
    }
    all.join();
  }

  private void call(Step step) {
    services
        .obtain()
        .post()
        .uri(URI.create(step.call()))
        .contentType(MediaType.APPLICATION_JSON)
        .body(
            step.pad() == null
                ? Map.of("steps", step.inner())
                : Map.of("steps", step.inner(), "pad", step.pad()))
        .exchange((request, response) -> {
          if (!response.getStatusCode().is2xxSuccessful()) {
            throw response.createException();
          }
          var body = new BufferedReader(new InputStreamReader(response.getBody(), UTF_8));
          return switch (Objects.requireNonNullElse(step.read(), "all")) {
            case "nothing" -> "";
            case "part" -> body.readLine();
            default -> body.transferTo(Writer.nullWriter());
          };
        });
  }

  private void runOnOwnConnection(Step step) {
    Runnable end = covenant.transactionManager().beginMethod(source -> true);
    try (Connection connection = covenant.dataSource(step.session()).getConnection()) {
      var jdbc = new JdbcTemplate(new SingleConnectionDataSource(connection, true));
      step.inner().forEach(one -> jdbc.execute(one.sql()));
    } catch (SQLException e) {
      throw new IllegalStateException(e);
    } finally {
      end.run();
    }
  }

  private void run(Step step) {
    if (step.sql() != null) {
      new JdbcTemplate(covenant.dataSource(step.on())).execute(step.sql());
    } else if (step.session() != null) {
      runOnOwnConnection(step);
    } else if (step.call() != null) {
      call(step);
    } else if (step.nested() != null) {
      covenant
          .transaction()
          .nested(
              step.nested(),
              child -> {
                run(step.inner());
                return null;
              });
    } else if (step.parallel() != null) {
      runBeside(step.parallel(), step.inner());
    } else if (step.emit() != null) {
      covenant.transaction().emit(step.emit(), step.data());
    } else if (step.operation() != null) {
      covenant.transaction().operation(step.on(), Base64.getDecoder().decode(step.operation()));
    } else if (step.waitFor() != null) {
      plain.obtain().get().uri(URI.create(step.waitFor())).retrieve().toBodilessEntity();
    } else {
      throw new IllegalStateException("the application's own error");
    }
  }
}
