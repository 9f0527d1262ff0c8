package covenant

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// This file gives PostgreSQL's deferred triggers the settings of the statements that caused them.
// Nothing is sent unless the settings change between two turns. docs/internals/tenants.md has the rule.

const (
	pgCanTell = `SELECT (has_table_privilege('public', 'pg_constraint', 'SELECT')
AND has_table_privilege('public', 'pg_locks', 'SELECT') AND current_setting('track_counts')::bool)::text`
	// The counts may include earlier transactions of the session, so the locks tell which tables this one has written.
	pgChangedRows = `SELECT coalesce(json_object_agg(name, count), '{}')::text FROM (SELECT CASE WHEN has_schema_privilege(connamespace, 'USAGE')
THEN connamespace::regnamespace || '.' || quote_ident(conname) ELSE '' END, sum(pg_stat_get_xact_tuples_inserted(conrelid)
+ pg_stat_get_xact_tuples_updated(conrelid) + pg_stat_get_xact_tuples_deleted(conrelid)) FROM pg_constraint WHERE contype = 't' AND condeferrable
AND conrelid = ANY (ARRAY(SELECT relation FROM pg_locks WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock')) GROUP BY 1) t (name, count)`
	// A rollback takes this number back to what it was at the savepoint.
	pgCountNote = "SELECT set_config('covenant.notes', $1, true)"
	pgKeptNotes = "SELECT concat('0', current_setting('covenant.notes', true))"
	// unnamed stands for the triggers that cannot be run by their names.
	unnamed = ""
)

// A turn is one transaction of one seat.
type turn struct {
	// own is how its settings differ from those that hold for all. It is nil unless the turn has caused a trigger.
	own settings
}

type cause struct {
	trigger string
	turn    *turn
	note    int
}

// deferredChecks are the deferred triggers of one branch.
type deferredChecks struct {
	// turn is the last one that has written or changed a setting.
	turn *turn
	// isStale says that a rollback has followed the last note.
	isStale     bool
	canTell     string
	changedRows map[string]int64
	notes       int
	causes      []cause
	// ofWriter has what the library has overwritten since the last write.
	ofWriter settings
}

// ran follows the change of the settings for a statement. Any query may write, but only a write takes the turn.
func (d *deferredChecks) ran(t *turn, isWrite bool) {
	if isWrite || d.turn == nil {
		d.turn = t
	}
	if isWrite && (d.ofWriter == nil || len(d.ofWriter) > 0) {
		d.ofWriter = settings{}
	}
}

// catchUp comes before a statement. The server's counts keep the rows that a rollback has undone.
func (b *branch) catchUp(ctx context.Context) *Error {
	d := &b.sharing.checks
	if !d.isStale {
		return nil
	}
	d.isStale = false
	text, err := askPostgres(ctx, b.lease, pgKeptNotes)
	if err != nil {
		return b.otherSettings(ctx, err)
	}
	kept, _ := strconv.Atoi(text) // Only the library sets it.
	if kept == d.notes {
		return nil
	}
	// The first note after the savepoint may have older rows too.
	d.causes, d.turn = slices.DeleteFunc(d.causes, func(c cause) bool { return c.note > kept+1 }), nil
	return b.noteCauses(ctx)
}

// beforeChange comes before the settings change for a turn.
func (b *branch) beforeChange(ctx context.Context, next *turn) (err *Error) {
	d := &b.sharing.checks
	if (d.turn != nil || d.notes > 0) && d.turn != next && b.sharing.early == nil && !b.pool.isMySQL {
		err = b.noteCauses(ctx)
	}
	d.turn = next
	return err
}

func (b *branch) noteCauses(ctx context.Context) *Error {
	d := &b.sharing.checks
	var err error
	if d.canTell == "" {
		d.canTell, err = askPostgres(ctx, b.lease, pgCanTell)
	}
	d.notes++
	now := map[string]int64{unnamed: int64(d.notes)}
	if d.canTell == "true" {
		var found string
		if found, err = (&postgresSession{branch: &branch{lease: b.lease}}).ask(ctx, pgSQL(pgCountNote, strconv.Itoa(d.notes)), pgSQL(pgChangedRows)); err == nil {
			clear(now)
			err = json.Unmarshal([]byte(found), &now)
		}
	}
	if err != nil {
		return b.otherSettings(ctx, err)
	}
	count := len(d.causes)
	for name, rows := range now {
		if rows != d.changedRows[name] && d.turn != nil {
			d.causes = append(d.causes, cause{name, d.turn, d.notes})
		}
	}
	if d.changedRows = now; len(d.causes) > count || d.turn != nil && d.turn.own != nil {
		d.turn.own = b.common().changesTo(b.sharing.actual)
	}
	return nil
}

// beforeCommit runs the triggers that need other settings than the commit can have, and gives it those of the rest.
func (b *branch) beforeCommit(ctx context.Context) *Error {
	s, d := &b.sharing, &b.sharing.checks
	if len(d.causes)+len(d.ofWriter) == 0 || b.pool.isMySQL || !b.canAsk() {
		return nil
	}
	if err := b.read(ctx); err != nil {
		return err
	}
	if err := b.catchUp(ctx); err != nil {
		return err
	}
	if err := b.noteCauses(ctx); err != nil {
		return err
	}
	// Another role may lack the rights on the agent's tables.
	role, common := settings{"role": s.actual["role"]}, b.common()
	last, wanted, mixed := s.actual.with(d.ofWriter).with(role), map[string]settings{}, settings{}
	atCommit := last
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(d.changedRows))) {
		if causes := slices.DeleteFunc(slices.Clone(d.causes), func(c cause) bool { return c.trigger != name }); len(causes) > 0 {
			first := common.with(causes[0].turn.own)
			wanted[name] = maps.Clone(first)
			for _, other := range causes[1:] {
				for setting := range first.changesTo(common.with(other.turn.own)) {
					wanted[name][setting], mixed[setting] = last[setting], ""
				}
			}
			atCommit = wanted[name].with(role)
		}
	}
	if own, isCaused := wanted[unnamed]; isCaused {
		maps.Copy(mixed, own.changesTo(atCommit))
	}
	if err := b.transaction.covenant.reportMixed(b.name, mixed); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(wanted)) {
		if name == unnamed || len(atCommit.changesTo(wanted[name])) == 0 {
			continue
		}
		if err := b.write(ctx, s.actual.changesTo(wanted[name])); err != nil {
			return err
		}
		if _, err := askPostgres(ctx, b.lease, "SET CONSTRAINTS "+name+" IMMEDIATE"); err != nil {
			return b.session.(*postgresSession).explainOwn(err)
		}
	}
	return b.write(ctx, s.actual.changesTo(atCommit))
}

func (c *Covenant) reportMixed(database string, mixed settings) *Error {
	if len(mixed) == 0 {
		return nil
	}
	why := "a deferred trigger in " + database + " runs with one value of " + strings.Join(slices.Sorted(maps.Keys(mixed)), ", ") + ", but its rows had others"
	if c.sharingRule == SettingsStrict {
		return newError(ErrMisuse, "OTHER_SETTINGS", "%s, so nothing was committed; use one tenant in each transaction", why)
	}
	if _, hasWarned := c.warnings.LoadOrStore("mixed settings", nil); !hasWarned {
		c.log.Warn("covenant: " + why + "; use one tenant in each transaction, or set Config.ConnectionSettings to SettingsStrict to refuse this")
	}
	return nil
}
