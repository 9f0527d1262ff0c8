package covenant.spring.core;

import covenant.jta.CovenantTransactionManager;

/**
 * The sessions that local managers have bound to the thread. Spring's callbacks do not know them.
 */
public interface Sessions {
  /** With JTA alone, each session has a callback. */
  Sessions NONE = new Sessions() {};

  default boolean areOpen() {
    return false;
  }

  /** Takes them off the thread. The result puts them back. */
  default Runnable suspend() {
    return () -> {};
  }

  /** Whether a nested transaction would have nothing of them to undo but SQL. */
  default boolean allowChild() {
    return true;
  }

  default void makeRoomForChild() {}

  /** Joins those that Spring would commit separately, or not at all. */
  default void joinUnprepared(CovenantTransactionManager transactions) {}

  /** Runs a step that sets a connection up for a method that did not begin the transaction. */
  default void setUpAsJoined(Runnable step) {
    step.run();
  }
}
