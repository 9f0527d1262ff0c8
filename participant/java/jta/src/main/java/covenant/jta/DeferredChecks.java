package covenant.jta;

import static java.lang.System.Logger.Level.WARNING;

import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.stream.Collectors;

/**
 * Gives PostgreSQL's deferred triggers the settings of the statements that caused them. A turn is
 * one transaction of one seat, and nothing is sent unless the settings change between two turns.
 * docs/internals/tenants.md has the rule.
 */
final class DeferredChecks {
  private static final String CAN_TELL =
      "SELECT 'can', (has_table_privilege('public', 'pg_constraint', 'SELECT')"
          + " AND has_table_privilege('public', 'pg_locks', 'SELECT')"
          + " AND current_setting('track_counts')::bool)::text";

  /** The counts may include earlier transactions, so the locks tell what this one has written. */
  private static final String CHANGED_ROWS =
      """
      SELECT CASE WHEN has_schema_privilege(connamespace, 'USAGE')
      THEN connamespace::regnamespace || '.' || quote_ident(conname) ELSE '' END,
      sum(pg_stat_get_xact_tuples_inserted(conrelid) + pg_stat_get_xact_tuples_updated(conrelid)
      + pg_stat_get_xact_tuples_deleted(conrelid)) FROM pg_constraint
      WHERE contype = 't' AND condeferrable AND conrelid = ANY (ARRAY(SELECT relation FROM pg_locks
      WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock')) GROUP BY 1
      UNION ALL SELECT NULL, set_config('covenant.notes', '%d', true)::numeric""";

  private record Cause(String trigger, Object turn, int note) {}

  /** It stands for the triggers that cannot be run by their names. */
  private static final String UNNAMED = "";

  /** Another role may lack the rights on the agent's tables. */
  private static final List<String> ROLES = List.of("role", "session_authorization");

  /** Gives the settings that the session has now, as far as any seat has changed them. */
  interface Actual {
    Map<String, String> read() throws SQLException;
  }

  private final Branch branch;

  /** The last turn that has written or changed a setting. */
  private Object turn;

  /** A rollback has followed the last note. */
  private boolean isStale;

  private int notes;
  private Boolean canTell;
  private Map<String, String> changedRows = Map.of();
  private final List<Cause> causes = new ArrayList<>();
  private final Map<Object, Map<String, String>> settings = new HashMap<>();

  DeferredChecks(Branch branch) {
    this.branch = branch;
  }

  /** Follows a statement. Any query may write, but only a write takes the turn. */
  void ran(Object by, boolean isWrite) {
    turn = isWrite || turn == null ? by : turn;
  }

  /** Follows a rollback to a savepoint. */
  void undone() {
    isStale = Boolean.TRUE.equals(canTell);
  }

  /** Comes before a statement. The server's counts keep the rows that a rollback has undone. */
  void catchUp() throws SQLException {
    if (isStale) {
      // A rollback takes this number back to what it was at the savepoint.
      String number = new Settings(branch.connection(), false).read("covenant.notes");
      int kept = Integer.parseInt("0" + Objects.toString(number, ""));
      isStale = false;
      if (kept < notes) {
        // The first note after the savepoint may have older rows too.
        causes.removeIf(cause -> cause.note > kept + 1);
        turn = null;
        noteCauses(null);
      }
    }
  }

  /** Comes before the settings change for a turn. */
  void beforeChange(Object next, boolean hasChanges, Actual actual) throws SQLException {
    boolean hasRun = branch instanceof PostgresBranch postgres && postgres.hasQuery;
    if (turn != next && hasRun && (notes > 0 || (turn != null && hasChanges))) {
      noteCauses(actual);
    }
    turn = next;
  }

  private void noteCauses(Actual actual) throws SQLException {
    Settings server = new Settings(branch.connection(), false);
    if (canTell == null) {
      canTell = server.pairs(CAN_TELL).containsValue("true");
    }
    Map<String, String> before = changedRows;
    notes++;
    changedRows =
        canTell ? server.pairs(CHANGED_ROWS.formatted(notes)) : Map.of(UNNAMED, "" + notes);
    int count = causes.size();
    for (String name : changedRows.keySet()) {
      if (name != null
          && turn != null
          && !changedRows.get(name).equals(before.getOrDefault(name, "0"))) {
        causes.add(new Cause(name, turn, notes));
      }
    }
    if (causes.size() > count || settings.containsKey(turn)) {
      settings.put(turn, actual.read());
    }
  }

  /** Runs the triggers that need other settings than the commit can have, and sets the rest's. */
  void beforeCommit(Actual reader) throws SQLException {
    if (causes.isEmpty()) {
      return;
    }
    branch.checkStatements();
    catchUp();
    noteCauses(reader);
    Settings server = new Settings(branch.connection(), false);
    Map<String, String> last = reader.read();
    for (Map<String, String> own : settings.values()) {
      for (String name : own.keySet()) {
        if (!last.containsKey(name)) {
          last.put(name, server.read(name));
        }
      }
    }
    Set<String> mixed = new TreeSet<>();
    TreeMap<String, Map<String, String>> wanted = new TreeMap<>();
    causes.stream()
        .filter(cause -> changedRows.containsKey(cause.trigger))
        .collect(Collectors.groupingBy(Cause::trigger))
        .forEach((name, own) -> wanted.put(name, agreed(own, last, mixed)));
    var atCommit = new HashMap<>(wanted.isEmpty() ? last : wanted.firstEntry().getValue());
    ROLES.stream().filter(last::containsKey).forEach(role -> atCommit.put(role, last.get(role)));
    mixed.addAll(difference(wanted.getOrDefault(UNNAMED, atCommit), atCommit).keySet());
    wanted.remove(UNNAMED);
    report(mixed);
    Map<String, String> actual = last;
    for (var trigger : wanted.entrySet()) {
      if (!trigger.getValue().equals(atCommit)) {
        server.write(difference(actual, trigger.getValue()), true);
        Branch.run(branch.connection(), "SET CONSTRAINTS " + trigger.getKey() + " IMMEDIATE");
        actual = trigger.getValue();
      }
    }
    server.write(difference(actual, atCommit), true);
  }

  /** The values on which the turns agree, and the last ones otherwise. */
  private Map<String, String> agreed(List<Cause> own, Map<String, String> last, Set<String> mixed) {
    Map<String, String> agreed = new HashMap<>(last);
    for (String name : last.keySet()) {
      Set<String> values = new HashSet<>();
      own.forEach(one -> values.add(settings.get(one.turn).getOrDefault(name, last.get(name))));
      if (values.size() == 1) {
        agreed.put(name, values.iterator().next());
      } else {
        mixed.add(name);
      }
    }
    return agreed;
  }

  private static Map<String, String> difference(Map<String, String> old, Map<String, String> next) {
    Map<String, String> changes = new HashMap<>(next);
    changes.keySet().removeIf(name -> Objects.equals(old.get(name), next.get(name)));
    return changes;
  }

  private void report(Set<String> mixed) {
    if (mixed.isEmpty()) {
      return;
    }
    String why =
        "a deferred trigger in %s runs with one value of %s, but its rows had others; use one tenant in each transaction"
            .formatted(branch.name, String.join(", ", mixed));
    if (branch.core.setup.sharingRule == ConnectionSettings.STRICT) {
      throw new TransactionAbortedException("OTHER_SETTINGS", why);
    }
    if (branch.core.setup.warnings.add("mixed settings")) {
      Background.LOG.log(
          WARNING, why + ", or set covenant.connection-settings to strict to refuse this");
    }
  }
}
