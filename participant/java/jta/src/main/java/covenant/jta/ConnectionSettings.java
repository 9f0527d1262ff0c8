package covenant.jta;

/** Whether the connections of a transaction keep their own schema, role and variables. */
public enum ConnectionSettings {
  /** Each keeps what it has set, and shares the rest. This is the default. */
  SEPARATE,
  /** A transaction is one session, so what any statement sets holds for all that follow. */
  SHARED
}
