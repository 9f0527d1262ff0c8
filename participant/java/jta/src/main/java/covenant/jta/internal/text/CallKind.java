package covenant.jta.internal.text;

/** What a call of JDBC does on the server. */
public enum CallKind {
  STATEMENT,
  BATCH,
  FETCH,
  OTHER;

  public boolean isStatement() {
    return this != OTHER;
  }

  public boolean isExecution() {
    return this == STATEMENT || this == BATCH;
  }

  public static CallKind of(String method) {
    return switch (method) {
      case "execute", "executeQuery", "executeUpdate", "executeLargeUpdate" -> STATEMENT;
      case "insertRow", "updateRow", "deleteRow" -> STATEMENT;
      case "executeBatch", "executeLargeBatch" -> BATCH;
      case "next", "getMoreResults" -> FETCH;
      default -> OTHER;
    };
  }
}
