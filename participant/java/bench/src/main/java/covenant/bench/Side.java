package covenant.bench;

import java.nio.file.Path;
import java.util.Arrays;
import java.util.Locale;

/** The ways to commit a transfer that are compared. */
enum Side {
  COVENANT("Covenant"),
  NARAYANA_JOURNAL("Narayana, journal"),
  NARAYANA_FILE("Narayana, file store"),
  ATOMIKOS("Atomikos"),
  SEATA_XA("Seata, XA mode"),
  SEATA_AT("Seata, AT mode"),
  BARE("no manager, no log"),
  SPRING("Spring's own manager");

  final String title;

  Side(String title) {
    this.title = title;
  }

  /** Whether it can run a transaction with this many databases. */
  boolean suits(int databases) {
    return this == COVENANT || (this == SPRING) == (databases == 1);
  }

  boolean isSeata() {
    return this == SEATA_XA || this == SEATA_AT;
  }

  static Side named(String name) {
    return Arrays.stream(values())
        .filter(side -> side.toString().equals(name))
        .findAny()
        .orElseThrow(() ->
            new IllegalArgumentException(
                "'" + name + "' is not a side; give some of " + Arrays.toString(values())));
  }

  /** Starts the side's transaction manager, with its log in this directory. */
  Application start(Path log, int databases) throws Exception {
    return switch (this) {
      case COVENANT -> databases == 1 ? new OnSpring(true) : new OnCovenant();
      case NARAYANA_JOURNAL -> new OnNarayana(log, true);
      case NARAYANA_FILE -> new OnNarayana(log, false);
      case ATOMIKOS -> new OnAtomikos(log);
      case SEATA_XA -> new OnSeata(true);
      case SEATA_AT -> new OnSeata(false);
      case BARE -> new Bare();
      case SPRING -> new OnSpring(false);
    };
  }

  @Override
  public String toString() {
    return name().toLowerCase(Locale.ROOT).replace('_', '-');
  }
}
