package covenant.jta.internal.hooks;

/**
 * Tells a framework that keeps work or callbacks on the thread about nested transactions. The
 * Spring Boot starter sets one, and applications need none.
 */
@FunctionalInterface
public interface NestingHook {
  /**
   * Runs on the child's thread, before it begins.
   *
   * @throws IllegalStateException to refuse the child, which fails the whole transaction
   */
  Child begin();

  /** What the framework does at the end of one child. */
  interface Child {
    /** Writes the child's work to the databases, before its commit. An exception aborts it. */
    default void flush() {}

    /** Discards what the framework has gathered in the child, after its abort. */
    default void discard() {}
  }
}
