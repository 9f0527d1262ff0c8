package covenant.jta.internal.transaction;

import java.sql.SQLException;
import java.sql.Savepoint;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Remembers a failed statement until a rollback to a savepoint that is older than it. */
public final class Savepoints {
  private static final String NAME = "(?:[`\"]([^`\"]+)[`\"]|(\\w+))\\s*;?\\s*";
  private static final Pattern SET = Pattern.compile("(?i)\\s*SAVEPOINT\\s+" + NAME);
  private static final Pattern ROLLBACK_TO =
      Pattern.compile(
          "(?i)\\s*ROLLBACK\\s+(?:(?:WORK|TRANSACTION)\\s+)?TO\\s+(?:SAVEPOINT\\s+)?" + NAME);

  /** What the error was at each savepoint. */
  private final Map<Object, Throwable> errorAt = new HashMap<>();

  private Throwable error;
  private boolean isInBatch;

  /** The first failure that has not been undone, or null. */
  public Throwable error() {
    return error;
  }

  public void failed(Throwable failure) {
    if (error == null) {
      error = failure;
    }
  }

  /** A child begins only while there is no failure, so its abort undoes all of them. */
  void childAborted() {
    error = null;
  }

  public void set(Savepoint savepoint) {
    errorAt.put(key(savepoint), error);
  }

  public void rolledBackTo(Savepoint savepoint) {
    undo(key(savepoint));
  }

  /** Learns from a text that was added to a batch, and so runs at a time that is not known. */
  public void batched(String sql) {
    isInBatch |= mentionsOne(sql);
  }

  /** Learns from a text that the application has sent, with or without success. */
  public void ran(String sql, boolean isSuccess) {
    Matcher found = SET.matcher(sql);
    if (isSuccess && found.matches()) {
      errorAt.put(key(found), error);
    } else if (error == null) {
      return;
    } else if (isSuccess && found.usePattern(ROLLBACK_TO).matches()) {
      undo(key(found));
    } else if (mentionsOne(sql)) {
      // It may have moved a savepoint to after the error.
      errorAt.clear();
    }
  }

  private void undo(Object key) {
    if (!isInBatch) {
      error = errorAt.getOrDefault(key, error);
    }
  }

  private static boolean mentionsOne(String sql) {
    return sql.toLowerCase(Locale.ROOT).contains("savepoint");
  }

  private static Object key(Matcher found) {
    return found.group(found.group(1) != null ? 1 : 2).toLowerCase(Locale.ROOT);
  }

  public static Object key(Savepoint savepoint) {
    try {
      String name = savepoint.getSavepointName();
      return name == null ? savepoint : name.toLowerCase(Locale.ROOT);
    } catch (SQLException unnamed) {
      return savepoint;
    }
  }
}
