package existing.several;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import covenant.testing.Servers;
import java.util.List;
import java.util.function.Function;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** A deferred trigger has the tenant of its method, although the method commits with another. */
class DeferredTriggersTest extends InDepot {
  @BeforeEach
  void createTriggers() {
    Servers.sql(
        "orders",
        """
        CREATE SCHEMA later; CREATE TABLE later.seen (line text);
        CREATE FUNCTION later.note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO later.seen
        VALUES (concat(TG_NAME, ':', current_setting('depot.tenant', true))); RETURN NULL; END $$;
        CREATE TABLE later.a (); CREATE CONSTRAINT TRIGGER a AFTER INSERT ON later.a
        INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION later.note();
        CREATE TABLE later.b (); CREATE CONSTRAINT TRIGGER b AFTER INSERT ON later.b
        INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION later.note()\
        """);
  }

  @AfterEach
  void dropTriggers() {
    Servers.sql("orders", "DROP SCHEMA later CASCADE");
  }

  private static List<String> takeSeen() {
    return Servers.sql("orders", "DELETE FROM later.seen RETURNING line").stream()
        .sorted()
        .toList();
  }

  @ParameterizedTest
  @ValueSource(strings = {"SELECT 1", "SET LOCAL work_mem TO DEFAULT"})
  void aStatementThatChangesNoSettingGivesNoTriggerALaterTenant(String harmless) {
    String write = "INSERT INTO later.a DEFAULT VALUES";
    Runnable methods =
        () -> {
          method("lazy", WRITING, () -> jdbc("lazy").execute(write));
          method("lazy", WRITING, () -> List.of(write, harmless).forEach(jdbc("lazy")::execute));
          method("tenants", WRITING, () -> jdbc("first").execute(write.replace(".a", ".b")));
        };
    methods.run();
    assertThat(takeSeen()).containsExactly("a:", "a:", "b:north");
    method("second", WRITING, methods);
    assertThat(takeSeen()).containsExactly("a:", "a:", "b:north");
  }

  /** The server does not tell which of the two methods has written the trigger's row. */
  @Test
  void aTenantThatIsChosenAfterTheWritesOfTwoMethodsIsRefused() {
    var late = List.of("INSERT INTO later.b DEFAULT VALUES", "SET LOCAL depot.tenant = 'south'");
    Function<List<String>, Runnable> methods =
        statements ->
            () -> {
              method("lazy", WRITING, () -> jdbc("lazy").execute("UPDATE crate SET n = 1"));
              method("lazy", WRITING, () -> statements.forEach(jdbc("lazy")::execute));
            };
    assertThatThrownBy(() -> method("second", WRITING, methods.apply(late)))
        .hasMessageContaining("OTHER_SETTINGS");
    assertThat(takeSeen()).isEmpty();
    method("second", WRITING, methods.apply(List.of(late.get(1), late.get(0))));
    assertThat(takeSeen()).containsExactly("b:south");
  }
}
