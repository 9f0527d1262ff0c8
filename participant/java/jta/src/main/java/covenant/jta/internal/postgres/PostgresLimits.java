package covenant.jta.internal.postgres;

import covenant.jta.internal.transaction.State;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/** Sets the open flag, the label and the timeouts of a PostgreSQL session. No timeout grows. */
final class PostgresLimits {
  private static final Map<String, Long> UNITS_MS =
      Map.of("", 1L, "ms", 1L, "s", 1_000L, "min", 60_000L, "h", 3_600_000L, "d", 86_400_000L);

  /** The text for each choice of settings. The driver looks its statement up by that text. */
  private static final Map<List<List<String>>, String> SELECTS = new ConcurrentHashMap<>();

  private final PostgresBranch branch;
  private final Map<String, String> texts = new LinkedHashMap<>(4);
  private final Map<String, Long> timeouts = new LinkedHashMap<>(4);

  PostgresLimits(PostgresBranch branch) {
    this.branch = branch;
    State state = branch.state;
    // Setting the open flag again would hide that the application has ended the transaction.
    if (!branch.told.hasOpenFlag()) {
      texts.put("covenant.branch", "open");
    }
    if (state.isCoordinated()) {
      texts.put("application_name", branch.core.whole().label());
    }
    if (state.hasLockTimeout()) {
      timeouts.put("lock_timeout", state.lockTimeoutMs());
    }
    if (state.hasDeadline()) {
      timeouts.put("statement_timeout", state.leftMs());
      timeouts.put("idle_in_transaction_session_timeout", state.leftMs());
    }
  }

  /** Sets a timeout to a value that is given twice, if its value {@code now} is longer or 0. */
  static String lowering(String setting, String now) {
    return ("CASE WHEN " + now + "::interval NOT BETWEEN '1ms' AND ?::interval")
        + (" THEN set_config('" + setting + "', ?, true) END");
  }

  /** Sends one statement. It takes the transaction's snapshot, and so fixes the isolation level. */
  void select() throws SQLException {
    List<String> values = new ArrayList<>(texts.values());
    for (long ms : timeouts.values()) {
      String value = ms + "ms";
      values.add(value);
      values.add(value);
    }
    var names = List.of(List.copyOf(texts.keySet()), List.copyOf(timeouts.keySet()));
    branch.query(SELECTS.computeIfAbsent(names, unused -> text()), values.toArray(String[]::new));
  }

  private String text() {
    List<String> columns = new ArrayList<>();
    texts.keySet().forEach(name -> columns.add("set_config('" + name + "', ?, true)"));
    timeouts
        .keySet()
        .forEach(name -> columns.add(lowering(name, "current_setting('" + name + "')")));
    // One column costs both sides less than five.
    return "SELECT concat(" + String.join(", ", columns) + ")";
  }

  /** Before PostgreSQL 18, pg_stat_statements keeps an entry for each of these texts. */
  void setWithoutSnapshot() throws SQLException {
    StringBuilder sql = new StringBuilder();
    texts.forEach((name, text) -> sql.append(setLocal(name, "'" + text + "'")));
    // Few sessions have a stricter timeout, so it saves a round trip to set theirs back afterwards.
    timeouts.forEach((name, ms) -> sql.append("SHOW " + name + "; " + setLocal(name, ms)));
    Iterator<String> own = branch.query(sql.toString()).iterator();
    StringBuilder stricter = new StringBuilder();
    timeouts.forEach((name, ms) -> {
      long ownMs = millis(own.next());
      stricter.append(ownMs != 0 && ownMs < ms ? setLocal(name, ownMs) : "");
    });
    if (!stricter.isEmpty()) {
      branch.run(stricter.toString());
    }
  }

  private static String setLocal(String setting, Object value) {
    return "SET LOCAL " + setting + " = " + value + "; ";
  }

  /** Reads a time as SHOW spells it, such as 1500ms or 2min. */
  private static long millis(String shown) {
    int digits = (int) shown.chars().takeWhile(Character::isDigit).count();
    return Long.parseLong(shown.substring(0, digits)) * UNITS_MS.get(shown.substring(digits));
  }
}
