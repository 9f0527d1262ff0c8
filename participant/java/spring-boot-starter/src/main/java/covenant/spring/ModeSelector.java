package covenant.spring;

import covenant.spring.jta.JtaMode;
import covenant.spring.local.LocalMode;
import org.springframework.context.annotation.ImportSelector;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotationMetadata;

/** Imports the configuration of one mode. Nothing else reads covenant.mode. */
final class ModeSelector implements ImportSelector {
  enum Choice {
    JTA,
    LOCAL
  }

  private final Environment environment;

  ModeSelector(Environment environment) {
    this.environment = environment;
  }

  @Override
  public String[] selectImports(AnnotationMetadata unused) {
    Wiring.checkNames(environment);
    Choice choice = Wiring.of(environment).mode();
    if (choice == null && Wiring.namesOwnPools(environment)) {
      throw new IllegalStateException(
          "covenant.mode is not set. Set covenant.mode=local to keep Spring's own transaction"
              + " managers. Set covenant.mode=jta if the application was written for a JTA provider,"
              + " such as Narayana or Atomikos, because local mode could lose its writes");
    }
    return new String[] {(choice == Choice.LOCAL ? LocalMode.class : JtaMode.class).getName()};
  }
}
