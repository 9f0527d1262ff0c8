package covenant.spring;

import covenant.spring.jta.JtaMode;
import covenant.spring.local.LocalMode;
import org.apache.commons.logging.LogFactory;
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
    Choice choice = Wiring.of(environment).mode();
    if (choice == null && Wiring.namesOwnPools(environment)) {
      choice = Choice.LOCAL;
      LogFactory.getLog(ModeSelector.class)
          .warn(
              "covenant.mode is not set, so this application keeps Spring's local transaction managers."
                  + " If it was written for Narayana, Atomikos or Covenant 0.1.3, it may lose writes; set"
                  + " covenant.mode=jta then. Otherwise set covenant.mode=local");
    }
    return new String[] {(choice == Choice.LOCAL ? LocalMode.class : JtaMode.class).getName()};
  }
}
