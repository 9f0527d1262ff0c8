package covenant.jta;

import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.TreeSet;

/**
 * Gives PostgreSQL's deferred triggers the settings of the statements that caused them. A turn is
 * one transaction of one seat, and nothing is sent unless the settings change between two turns.
 * docs/internals/tenants.md has the rule.
 */
final class DeferredChecks {
  private static final String CAN_TELL =
      """
      SELECT 'can', (bool_and(has_table_privilege('public', t, 'SELECT'))
      AND current_setting('track_counts')::bool)::text
      FROM unnest('{pg_constraint,pg_trigger,pg_locks}'::text[]) t\
      """;

  /** The counts may include earlier transactions, so the locks tell what this one has written. */
  private static final String CHANGED_ROWS =
      """
      SELECT connamespace::regnamespace || '.' || quote_ident(conname),
      sum((tgtype & 4) * pg_stat_get_xact_tuples_inserted(tgrelid)
      + (tgtype & 8) * pg_stat_get_xact_tuples_deleted(tgrelid)
      + (tgtype & 16) * pg_stat_get_xact_tuples_updated(tgrelid))
      || ' ' || bool_and(has_schema_privilege(connamespace, 'USAGE'))
      FROM pg_trigger JOIN pg_constraint c ON c.oid = tgconstraint
      WHERE contype = 't' AND condeferrable AND tgenabled <> 'D' AND tgrelid = ANY (ARRAY(
      SELECT relation FROM pg_locks WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock'))
      GROUP BY 1 UNION ALL SELECT NULL, set_config('covenant.notes', '%d', true)\
      """;

  /** One transaction of one seat. */
  static final class Turn {
    /** A manager has committed it, so what others set later is not shared with it. */
    volatile boolean hasEnded;
  }

  /** Stands for a turn whose settings are those that the session has at the commit. */
  private static final Turn LAST = new Turn();

  private record Cause(String trigger, Turn turn, int note, boolean canName) {}

  /** Another role may lack the rights on the agent's tables. */
  private static final List<String> ROLES = List.of("role", "session_authorization");

  /** Gives the settings that the session has now, as far as any seat has changed them. */
  interface Actual {
    Map<String, String> read() throws SQLException;
  }

  private final Branch branch;

  /** The last turn that has written or changed a setting. */
  private Turn turn;

  /** The first turn that has written since the last note, which is a call of noteCauses. */
  private Turn firstWriter;

  /** The turn for which {@link #LAST} stands in the last note, or null. */
  private Turn doubted;

  /** The settings of the last note that has stored any. */
  private Map<String, String> noted = Map.of();

  /** A rollback has followed the last note. */
  private boolean isStale;

  private int notes;
  private Boolean canTell;
  private Map<String, String> changedRows = Map.of();
  private final List<Cause> causes = new ArrayList<>();
  private final Map<Turn, Map<String, String>> settings = new HashMap<>();

  /** What the session had before any seat changed it, as far as a turn may need that. */
  private final Map<String, String> base = new HashMap<>();

  DeferredChecks(Branch branch) {
    this.branch = branch;
  }

  /** Follows a statement. Any query may write, but only a write takes the turn. */
  void ran(Turn by, boolean isWrite) {
    firstWriter = isWrite && firstWriter == null ? by : firstWriter;
    turn = isWrite || turn == null ? by : turn;
  }

  /** Follows a rollback to a savepoint. */
  void undone() {
    isStale = Boolean.TRUE.equals(canTell);
  }

  /** After a rollback, drops the causes that it has undone. The server still counts their rows. */
  void catchUp() throws SQLException {
    if (isStale) {
      // A rollback takes this number back to what it was at the savepoint.
      String number = server().read("covenant.notes");
      int kept = Integer.parseInt("0" + Objects.toString(number, ""));
      isStale = false;
      if (kept < notes) {
        turn = null;
        noteCauses(null, List.of());
        // The first note after the savepoint may have older rows too.
        causes.removeIf(one -> one.note > kept + 1 || !changedRows.containsKey(one.trigger));
      }
    }
  }

  /** Runs before a setting changes for a turn. {@code isFirst} says that it is still unchanged. */
  void beforeChange(Turn next, String name, boolean isFirst, Actual actual) throws SQLException {
    if (branch instanceof PostgresBranch postgres && postgres.hasQuery) {
      if (turn != next && (turn != null || notes > 0)) {
        noteCauses(actual, turn == null ? List.of() : List.of(turn));
      } else if (firstWriter != null && firstWriter != next) {
        // The rows may be those of an earlier turn, or those of this one.
        noteCauses(actual, List.of(firstWriter, LAST));
        doubted = causes.stream().anyMatch(this::isDoubt) ? next : null;
      }
      if (isFirst && !causes.isEmpty() && !base.containsKey(name)) {
        base.put(name, server().read(name));
      }
    }
    turn = next;
  }

  private Settings server() {
    return new Settings(branch.connection(), false);
  }

  private boolean isDoubt(Cause cause) {
    return cause.turn == LAST && cause.note == notes;
  }

  private void noteCauses(Actual actual, List<Turn> turns) throws SQLException {
    if (doubted != null && doubted.hasEnded && !turns.isEmpty()) {
      // If that turn has changed nothing after all, it does not matter which of the two wrote.
      boolean isSame = difference(base, noted).equals(difference(base, actual.read()));
      causes.removeIf(one -> isSame && isDoubt(one));
    }
    doubted = null;
    if (canTell == null) {
      canTell = server().pairs(CAN_TELL).containsValue("true");
    }
    notes++;
    firstWriter = null;
    Map<String, String> found =
        canTell ? server().pairs(CHANGED_ROWS.formatted(notes)) : Map.of("any", notes + " false");
    Map<String, String> before = changedRows;
    changedRows = new HashMap<>();
    int count = causes.size();
    for (String name : found.keySet().stream().filter(Objects::nonNull).sorted().toList()) {
      String[] rows = found.get(name).split(" ");
      changedRows.put(name, rows[0]);
      if (!rows[0].equals(before.getOrDefault(name, "0"))) {
        turns.forEach(one -> causes.add(new Cause(name, one, notes, rows[1].equals("true"))));
      }
    }
    if (!turns.isEmpty() && (causes.size() > count || settings.containsKey(turns.get(0)))) {
      noted = actual.read();
      settings.put(turns.get(0), noted);
    }
  }

  /** Runs the triggers that need other settings than the commit, and sets those of the others. */
  void beforeCommit(Actual reader) throws SQLException {
    if (causes.isEmpty()) {
      return;
    }
    branch.checkStatements();
    catchUp();
    noteCauses(reader, turn == null ? List.of() : List.of(turn));
    Map<String, String> last = reader.read();
    for (Map<String, String> own : settings.values()) {
      for (String name : own.keySet()) {
        if (!last.containsKey(name)) {
          last.put(name, server().read(name));
        }
      }
    }
    Set<String> mixed = new TreeSet<>();
    Map<String, Map<String, String>> named = new LinkedHashMap<>();
    Map<String, Map<String, String>> unnamed = new LinkedHashMap<>();
    for (Cause one : causes) {
      if (changedRows.containsKey(one.trigger)) {
        (one.canName ? named : unnamed)
            .computeIfAbsent(one.trigger, name -> wanted(name, last, mixed));
      }
    }
    Map<String, String> atCommit = new HashMap<>(last);
    named.values().forEach(atCommit::putAll);
    unnamed.values().forEach(atCommit::putAll);
    ROLES.stream().filter(last::containsKey).forEach(role -> atCommit.put(role, last.get(role)));
    unnamed.values().forEach(one -> mixed.addAll(difference(one, atCommit).keySet()));
    if (!mixed.isEmpty()) {
      String why =
          "the rows of a deferred trigger in %s had several values of %s; use one tenant in each transaction";
      String unless =
          canTell
              ? ""
              : ". If it has no such trigger, let PUBLIC read pg_catalog, and set track_counts";
      throw new TransactionAbortedException(
          "OTHER_SETTINGS", why.formatted(branch.name, String.join(", ", mixed)) + unless);
    }
    // The server keeps the order of the triggers in one statement.
    Map<Map<String, String>, String> groups = new LinkedHashMap<>();
    named.keySet().removeAll(unnamed.keySet());
    named.forEach((name, wanted) -> groups.merge(wanted, name, (a, b) -> a + ", " + b));
    groups.remove(atCommit);
    Map<String, String> actual = last;
    for (var group : groups.entrySet()) {
      server().write(difference(actual, group.getKey()), true);
      Branch.run(branch.connection(), "SET CONSTRAINTS " + group.getValue() + " IMMEDIATE");
      actual = group.getKey();
    }
    server().write(difference(actual, atCommit), true);
  }

  /** The settings for a trigger. Those on which its turns disagree are added to {@code mixed}. */
  private Map<String, String> wanted(String trigger, Map<String, String> last, Set<String> mixed) {
    Map<String, String> wanted = new HashMap<>(last);
    for (String name : last.keySet()) {
      Set<String> values = new HashSet<>();
      for (Cause one : causes) {
        if (one.trigger.equals(trigger)) {
          String shared = (one.turn.hasEnded && base.containsKey(name) ? base : last).get(name);
          values.add(
              Objects.toString(
                  settings.getOrDefault(one.turn, last).getOrDefault(name, shared), ""));
        }
      }
      if (values.size() > 1) {
        mixed.add(name);
      }
      if (values.size() == 1 && !values.contains(Objects.toString(last.get(name), ""))) {
        wanted.put(name, values.iterator().next());
      }
    }
    return wanted;
  }

  private static Map<String, String> difference(Map<String, String> old, Map<String, String> next) {
    Map<String, String> changes = new HashMap<>(next);
    changes.keySet().removeIf(name -> Objects.equals(old.get(name), next.get(name)));
    return changes;
  }
}
