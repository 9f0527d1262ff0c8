package covenant.jta.internal.jdbc;

import covenant.jta.internal.hooks.ConnectionHook;
import covenant.jta.internal.hooks.SettingsHook;
import covenant.jta.internal.transaction.Level;
import jakarta.transaction.Transaction;

/** What the JDBC objects ask the transaction manager. */
public interface Threads {
  /** The thread's transaction or child, or null. */
  Level current();

  /** Takes one of the manager's transactions, or null. */
  Level levelOf(Transaction transaction);

  /** Null unless a framework's own managers run the transactions. */
  ConnectionHook connectionHook();

  SettingsHook settingsHook();
}
