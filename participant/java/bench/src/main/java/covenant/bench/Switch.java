package covenant.bench;

import java.util.Locale;

/** The options without a value. The script {@code with-servers} carries them out. */
enum Switch {
  SLOW_DISK(", 1 ms added to each fsync"),
  APART(" and round trip"),
  STANDBYS(", synchronous standbys"),
  ATTEST(", attestations");

  /** What it adds to the description of a run. */
  final String words;

  Switch(String words) {
    this.words = words;
  }

  String key() {
    return name().toLowerCase(Locale.ROOT);
  }

  /** Null if the argument is none of them. */
  static Switch of(String argument) {
    for (Switch one : values()) {
      if (argument.equals("--" + one.key().replace('_', '-'))) {
        return one;
      }
    }
    return null;
  }
}
