package covenant.jta.internal.hooks;

import jakarta.transaction.Transaction;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.function.Predicate;
import javax.sql.DataSource;

/**
 * Lets a framework's own transaction manager begin and end the thread's transaction through JDBC.
 * The Spring Boot starter sets one, and applications need none.
 *
 * <p>With a hook, an application may also run a transaction of its own on a connection that it has
 * taken itself. That connection then stays outside the thread's transaction.
 */
public interface ConnectionHook {
  /** Who says when a connection commits. */
  enum Owner {
    APPLICATION,
    /** The manager that began the transaction. Its settings apply to the session. */
    ROOT,
    /** A manager or a mapper that has joined. Its read-only mode is only a hint. */
    GUEST
  }

  /** Who is setting a connection up in this thread right now. */
  Owner beginning();

  /** Whether the framework has bound a connection to this thread for any code to use. */
  boolean isBound(Predicate<Connection> isIt);

  /** Whether a manager that knows nothing of Covenant has suspended the work on a data source. */
  default boolean isSuspended(DataSource source) {
    return false;
  }

  /** Whether a call is for such a manager's transaction, on a connection of another manager. */
  default boolean isTaken(Predicate<Connection> isIt, boolean makesStatement) {
    return false;
  }

  /** The owner of a connection. To find that out, the framework may have to connect. */
  Owner ownerOf(Predicate<Connection> isIt);

  /** The suspended transaction for which the framework still uses a connection, or null. */
  Transaction suspendedFor(Predicate<Connection> isIt);

  /** This thread has written in its transaction, or has added an event, an operation or a call. */
  void changed();

  /** A connection is about to make a statement in the thread's transaction. */
  default void beforeStatement(Owner owner, Predicate<Connection> isIt) {}

  /**
   * Does what a call of commit or rollback on a connection means to the framework.
   *
   * @return false if that call was not the framework's
   * @throws SQLException if the transaction did not commit, or its outcome is unknown
   */
  boolean end(Predicate<Connection> isIt, boolean commits) throws SQLException;
}
