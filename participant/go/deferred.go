package covenant

import (
	"cmp"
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
	pgCanTell = `SELECT (bool_and(has_table_privilege('public', t, 'SELECT')) AND current_setting('track_counts')::bool)::text
FROM unnest('{pg_constraint,pg_trigger,pg_locks}'::text[]) t`
	// The counts may include earlier transactions of the session, so the locks tell which tables this one has written.
	pgChangedRows = `SELECT coalesce(json_object_agg(name, t), '{}')::text FROM (SELECT connamespace::regnamespace || '.' || quote_ident(conname),
sum((tgtype & 4) * pg_stat_get_xact_tuples_inserted(tgrelid) + (tgtype & 8) * pg_stat_get_xact_tuples_deleted(tgrelid)
+ (tgtype & 16) * pg_stat_get_xact_tuples_updated(tgrelid)), bool_and(has_schema_privilege(connamespace, 'USAGE'))
FROM pg_trigger JOIN pg_constraint c ON c.oid = tgconstraint WHERE contype = 't' AND condeferrable AND tgenabled <> 'D'
AND tgrelid = ANY (ARRAY(SELECT relation FROM pg_locks WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock')) GROUP BY 1) t (name, count, canName)`
	// A rollback takes this number back to what it was at the savepoint.
	pgCountNote = "SELECT set_config('covenant.notes', $1, true)"
	pgKeptNotes = "SELECT concat('0', current_setting('covenant.notes', true))"
)

// A turn is one transaction as the application sees it: a Tx, or consecutive statements outside every Tx with the same settings.
type turn struct {
	// own is how the turn's settings differ from sharing.base. It is nil unless the turn has caused a trigger.
	own settings
}

// lastWrite stands for a turn that has the settings of the block's last write.
var lastWrite = new(turn)

// A cause says that a turn has changed rows for which a deferred trigger will run.
type cause struct {
	trigger string
	turn    *turn
	// note is the number of the call of noteCauses that found those rows.
	note int
	// canName says that the role may use the trigger's schema, which SET CONSTRAINTS needs.
	canName bool
}

type changedRows struct {
	Count   int64
	CanName bool
}

// deferredChecks tracks which turns have caused the deferred triggers of one branch. A note is one call of noteCauses.
type deferredChecks struct {
	// turn is the last to have written or changed a setting, and firstWriter the first to have written since the last note.
	turn, firstWriter *turn
	// isStale says that a rollback has followed the last note.
	isStale bool
	// canTell is "true" if the server can tell which triggers have got rows, and empty until it was asked.
	canTell string
	// changedRows has the server's counts at the last note, by trigger.
	changedRows map[string]changedRows
	notes       int
	causes      []cause
	// noted is how the settings differed from sharing.base at the last note.
	noted settings
	// ofWriter has the values that the last write ran with, for the settings that the library has overwritten since.
	ofWriter settings
}

// ran records a statement of the turn t, after its settings were applied. Any query may write, but only one that looks like a
// write replaces the current turn.
func (d *deferredChecks) ran(t *turn, isWrite bool) {
	if isWrite || d.turn == nil {
		d.turn = t
	}
	if isWrite {
		if d.firstWriter = cmp.Or(d.firstWriter, t); d.ofWriter == nil || len(d.ofWriter) > 0 {
			d.ofWriter = settings{}
		}
	}
}

func (d *deferredChecks) isGone(c cause) bool {
	_, isWritten := d.changedRows[c.trigger]
	return !isWritten
}

// catchUp drops the causes that a rollback to a savepoint has undone. It takes a new note, because the server's counts still
// include the undone rows.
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
	failure := b.noteCauses(ctx, nil)
	// The first note after the savepoint may have older rows too.
	d.causes, d.turn = slices.DeleteFunc(d.causes, func(c cause) bool { return c.note > kept+1 || d.isGone(c) }), nil
	return failure
}

// beforeChange must be called before the settings change for the turn next. It notes the triggers caused under the old settings.
func (b *branch) beforeChange(ctx context.Context, next *turn) (err *Error) {
	d := &b.sharing.checks
	switch {
	case b.sharing.early != nil || b.pool.isMySQL:
	case d.turn != next && (d.turn != nil || d.notes > 0):
		err = b.noteCauses(ctx, d.turn)
	case d.firstWriter != nil && d.firstWriter != next:
		// The rows may be those of an earlier turn, which has ended with these settings, or those of this one.
		err = b.noteCauses(ctx, new(turn), lastWrite)
	}
	d.turn = next
	return err
}

// noteCauses records t and others as causes of each trigger whose count has changed since the last note. With a nil t it only
// updates the counts.
func (b *branch) noteCauses(ctx context.Context, t *turn, others ...*turn) *Error {
	s, d := &b.sharing, &b.sharing.checks
	var err error
	if d.canTell == "" {
		d.canTell, err = askPostgres(ctx, b.lease, pgCanTell)
	}
	own := s.base.changesTo(s.actual)
	if t != nil && maps.Equal(own, d.noted) {
		// Nothing has changed since the last note, so it does not matter which turn wrote the rows that it found.
		d.causes = slices.DeleteFunc(d.causes, func(c cause) bool { return c.turn == lastWrite && c.note == d.notes })
	}
	d.notes, d.firstWriter, d.noted = d.notes+1, nil, own
	now := map[string]changedRows{"any": {Count: int64(d.notes)}}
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
	for _, name := range slices.Sorted(maps.Keys(now)) {
		if t != nil && now[name].Count != d.changedRows[name].Count {
			for _, one := range append(others, t) {
				d.causes = append(d.causes, cause{name, one, d.notes, now[name].CanName})
			}
		}
	}
	if d.changedRows = now; len(d.causes) > count || t != nil && t.own != nil {
		t.own = own
	}
	return nil
}

// wanted returns the settings that a trigger should run with, and adds to mixed those on which its turns disagree.
func (d *deferredChecks) wanted(trigger string, common, last, mixed settings) settings {
	var every []settings
	for _, c := range d.causes {
		if c.trigger == trigger && c.turn == lastWrite {
			every = append(every, last)
		} else if c.trigger == trigger {
			every = append(every, common.with(c.turn.own))
		}
	}
	for _, one := range every {
		maps.Copy(mixed, every[0].changesTo(one))
	}
	return every[0]
}

// beforeCommit runs the deferred triggers that need other settings than the commit will have. It then sets those that the
// remaining triggers need.
func (b *branch) beforeCommit(ctx context.Context) *Error {
	s, d := &b.sharing, &b.sharing.checks
	if len(d.causes)+len(d.ofWriter) == 0 || b.pool.isMySQL || !b.canAsk() {
		return nil
	}
	for _, step := range []func(context.Context) *Error{b.read, b.catchUp, func(ctx context.Context) *Error { return b.noteCauses(ctx, d.turn) }} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	// The commit keeps the current role, because another one may lack the rights on the agent's tables.
	role, common, mixed := settings{"role": s.actual["role"]}, b.common(), settings{}
	last := s.actual.with(d.ofWriter).with(role)
	var named, unnamed []string
	wanted := map[string]settings{"": last}
	for _, c := range d.causes {
		if wanted[c.trigger] == nil && !d.isGone(c) {
			if wanted[c.trigger] = d.wanted(c.trigger, common, last, mixed); c.canName {
				named = append(named, c.trigger)
			} else {
				unnamed = append(unnamed, c.trigger)
			}
		}
	}
	order := slices.Concat([]string{""}, named, unnamed)
	atCommit := wanted[order[len(order)-1]].with(role)
	for _, name := range unnamed {
		maps.Copy(mixed, wanted[name].changesTo(atCommit))
	}
	if len(mixed) > 0 {
		unless := ""
		if d.canTell != "true" {
			unless = ". If it has no such trigger, let PUBLIC read pg_catalog, and set track_counts"
		}
		return newError(ErrMisuse, "OTHER_SETTINGS", "the rows of a deferred trigger in %s had several values of %s, so nothing was committed; use one tenant in each transaction%s", b.name, strings.Join(slices.Sorted(maps.Keys(mixed)), ", "), unless)
	}
	for len(named) > 0 {
		next := wanted[named[0]]
		isAlike := func(name string) bool { return len(next.changesTo(wanted[name])) == 0 }
		// The server keeps the order of the triggers in one statement.
		alike := slices.DeleteFunc(slices.Clone(named), func(name string) bool { return !isAlike(name) })
		if named = slices.DeleteFunc(named, isAlike); len(atCommit.changesTo(next)) == 0 {
			continue
		}
		if err := b.write(ctx, s.actual.changesTo(next)); err != nil {
			return err
		}
		if _, err := askPostgres(ctx, b.lease, "SET CONSTRAINTS "+strings.Join(alike, ", ")+" IMMEDIATE"); err != nil {
			return b.session.(*postgresSession).explainOwn(err)
		}
	}
	return b.write(ctx, s.actual.changesTo(atCommit))
}
