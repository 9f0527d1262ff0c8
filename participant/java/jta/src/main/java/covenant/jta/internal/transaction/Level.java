package covenant.jta.internal.transaction;

/**
 * A transaction or one of its children, as a thread works in it. All of one transaction are equal.
 */
public final class Level {
  public final Core core;
  public final Scope scope;

  public Level(Core core, Scope scope) {
    this.core = core;
    this.scope = scope;
  }

  @Override
  public boolean equals(Object other) {
    return other instanceof Level level && level.core == core;
  }

  @Override
  public int hashCode() {
    return core.hashCode();
  }

  @Override
  public String toString() {
    return "the Covenant transaction " + core.state.id;
  }
}
