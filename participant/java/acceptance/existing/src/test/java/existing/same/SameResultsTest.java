package existing.same;

import static org.assertj.core.api.Assertions.assertThat;

import covenant.jta.Covenant;
import covenant.testing.Servers;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import org.assertj.core.api.SoftAssertions;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.io.ClassPathResource;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.init.ResourceDatabasePopulator;

/** With one database, an application observes the same with and without the starter. */
class SameResultsTest {
  private static final Map<String, Consumer<Scenes>> SCENES =
      Map.of(
          "propagations", Scenes::propagations,
          "savepoints", Scenes::savepoints,
          "modes", Scenes::modes,
          "listeners", Scenes::listeners,
          "lazy loading", Scenes::lazyLoading,
          "own transactions", Scenes::ownTransactions,
          "implicit commits", Scenes::implicitCommits);

  /** The profiles are those of {@link Library}. With "manual", the pool has auto-commit off. */
  @ParameterizedTest
  @CsvSource({
    "orders, postgresql, jpa",
    "orders, postgresql, jpa lazy",
    "orders, postgresql, jpa manual",
    "orders, postgresql, jdbc druid",
    "stock, mysql, jpa",
    "stock, mysql, jdbc druid",
    "stock, mariadb, jdbc lazy"
  })
  void inEachScene(String database, String driver, String profiles) {
    Map<String, List<String>> without;
    try (var plain = start(database, driver, profiles, "spring.jta.enabled=false")) {
      assertThat(plain.getBeansOfType(Covenant.class)).isEmpty();
      without = play(plain, database, driver);
    }
    String name = profiles.contains("lazy") ? "beans." + database + "=pool" : "primary=" + database;
    try (var ours = start(database, driver, profiles, "covenant." + name)) {
      AtomicInteger transactions = new AtomicInteger();
      ours.getBean(Covenant.class)
          .observe((outcome, reason, isGlobal, duration) -> transactions.incrementAndGet());
      Map<String, List<String>> with = play(ours, database, driver);
      assertThat(transactions).hasValueGreaterThan(50);
      SoftAssertions.assertSoftly(all ->
          without.forEach((scene, seen) ->
              all.assertThat(String.join("\n", with.get(scene)))
                  .as(scene)
                  .isEqualTo(String.join("\n", seen))));
    }
    // Two runs that fail in the same way would agree too.
    assertThat(without.get("jobs"))
        .filteredOn(line -> line.startsWith("job") || line.contains(" left "))
        .hasSize(24)
        .containsOnly(expectedOfJobs(without.get("jobs")));
    assertThat(without.get("propagations"))
        .contains("REQUIRES_NEW in a method that fails left [0old, 2]");
    assertThat(without.get("other managers")).contains("a lock left [0old, 1, 2, 3]");
    assertThat(without.get("implicit commits"))
        .contains(
            "TRUNCATE that fails left " + (database.equals("stock") ? "[0old, 1]" : "[0old]"));
    assertThat(without.get(profiles.startsWith("jpa") ? "lazy loading" : "savepoints"))
        .containsAnyOf("after the commit: [1, 2, 3, 4, 5]", "savepoints left [0old, 1, 2, 4]");
  }

  private static String[] expectedOfJobs(List<String> seen) {
    List<String> lines = new ArrayList<>(List.of("job: COMPLETED", "job: FAILED"));
    for (String line : seen) {
      if (line.contains(" left ")) {
        String rows = line.contains("fails") ? "[0old, 1, 2]" : "[0old, 1, 2, 3, 4, 5]";
        lines.add(line.substring(0, line.indexOf('[')) + rows);
      }
    }
    return lines.toArray(String[]::new);
  }

  private static Map<String, List<String>> play(
      ApplicationContext context, String database, String driver) {
    Map<String, List<String>> seen = new LinkedHashMap<>();
    SCENES.forEach((name, scene) -> {
      Scenes scenes = new Scenes(context, database);
      scene.accept(scenes);
      seen.put(name, scenes.seen);
    });
    OtherManagers others = new OtherManagers(context, database);
    others.propagations();
    others.locks();
    seen.put("other managers", others.seen);
    Readers readers = new Readers(context, database);
    // The tables differ between the drivers, and between the versions of Spring Batch.
    runBatchScript(context, "schema-" + driver);
    try {
      readers.jobs();
    } finally {
      runBatchScript(context, "schema-drop-" + driver);
    }
    seen.put("jobs", readers.seen);
    return seen;
  }

  private static void runBatchScript(ApplicationContext context, String name) {
    String url = context.getEnvironment().getProperty("spring.datasource.url");
    new ResourceDatabasePopulator(
            new ClassPathResource("org/springframework/batch/core/" + name + ".sql"))
        .execute(new DriverManagerDataSource(url));
  }

  private static ConfigurableApplicationContext start(
      String database, String driver, String profiles, String property) {
    String url = Servers.jdbcUrl(database.equals("orders") ? "ORDERS_URL" : "STOCK_URL");
    boolean isManual = profiles.contains("manual");
    return new SpringApplicationBuilder(Library.class)
        .profiles(profiles.split(" "))
        .properties(
            property,
            "spring.datasource.url=" + url.replaceFirst(":\\w+:", ":" + driver + ":"),
            "spring.datasource.hikari.auto-commit=" + !isManual,
            "spring.jpa.properties.hibernate.connection.provider_disables_autocommit=" + isManual,
            "spring.jpa.hibernate.ddl-auto=create-drop",
            "spring.artemis.mode=embedded",
            "spring.artemis.embedded.enabled=false",
            "covenant.endpoint=" + Servers.endpoint())
        .run();
  }
}
