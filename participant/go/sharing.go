package covenant

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
)

// maxCheckouts is how many contexts a branch remembers the settings for.
const maxCheckouts = 16

// A seat stands for the connection that the application would hold: that of a Conn, of a Tx, or of one statement.
type seat struct {
	// taken is the context with which the pool would have been asked for it.
	taken context.Context
	// isLeft says that it would be back in the pool. What it has set then holds for the whole block.
	isLeft atomic.Bool
}

// A change is what a statement has set.
type change struct {
	seat *seat
	// inner is the outermost Tx, if the change ends with that.
	inner  *innerTx
	number int
	kind   settingKind
	text   string
	values settings
}

type checkout struct {
	taken    context.Context
	settings settings
}

// sharing keeps the settings of seats apart on the one connection of a branch. It belongs to the holder of the turn.
// It sends nothing until a statement sets something, or has a context that the pool's hooks would tell from the first.
type sharing struct {
	first context.Context
	// base is the first reading, and common what the seats that have left have set since.
	base, common, actual settings
	changes              []*change
	// pending is the last change, until its values have been read.
	pending *change
	// marks have the number of changes at each savepoint.
	marks     map[string]mark
	count     int
	checkouts []checkout
	// isStale says that a rollback has followed the last reading.
	isStale, hasWritten bool
	// early has all statements so far, unless isPastBegin.
	early       []pgStatement
	isPastBegin bool
}

type mark struct {
	seat  *seat
	count int
}

func (b *branch) otherSettings(cause error) *Error {
	if b.isBroken = true; !b.session.isServerError(cause) {
		return unreachable(b.name, cause)
	}
	return cannotGetSettings(b.name, cause)
}

func cannotGetSettings(database string, why error) *Error {
	return newError(ErrMisuse, "OTHER_SETTINGS", "a statement in %s was not sent, because it cannot get the settings of its own connection (%v); use one tenant in each transaction", database, why)
}

func (b *branch) canAsk() bool {
	_, isPostgres := b.session.(*postgresSession)
	return isPostgres && b.session.failure() == nil || b.pool.isMySQL && !b.pool.hasDriver("sqlite")
}

// read asks the server, and completes the pending change.
func (b *branch) read(ctx context.Context) *Error {
	s := &b.sharing
	now, err := b.pool.readSettings(ctx, b.lease)
	if err != nil {
		if ctx.Err() != nil {
			b.isBroken = true
			return swallowed(b.name, err)
		}
		return b.otherSettings(err)
	}
	if s.base == nil {
		s.base, s.common, s.actual = maps.Clone(now), settings{}, now
	}
	for name, value := range now {
		if isVariable(name) && s.base[name] == "" {
			s.base[name] = value
		}
	}
	if c := s.pending; c != nil && !s.isStale {
		c.values = s.actual.changesTo(now)
		// No difference shows that it has made a local value last.
		for _, name := range matches(targetForm, strings.ToLower(c.text)) {
			if now[name] != "" {
				c.values[name] = now[name]
			}
		}
		if len(c.values) > 0 {
			s.changes = append(s.changes, c)
		}
	} else if !s.isStale {
		maps.Copy(s.common, s.actual.changesTo(now))
	}
	s.actual, s.pending, s.isStale = now, nil, false
	return b.beginAgain(ctx)
}

// settle comes before a savepoint, and before the end of a Tx.
func (b *branch) settle(ctx context.Context) *Error {
	if b.sharing.pending == nil || !b.canAsk() {
		return nil
	}
	return b.read(ctx)
}

// hooked gives what the pool's hooks would set for a context, or nil if that is what they have set for the branch.
func (b *branch) hooked(ctx, taken context.Context) (settings, *Error) {
	s, keys := &b.sharing, b.pool.hookKeys
	if keys.areAlike(s.first, taken) {
		return nil, nil
	}
	for _, known := range s.checkouts {
		if keys.areAlike(known.taken, taken) && b.pool.isComplete(known.settings) {
			return known.settings, nil
		}
	}
	found, err := b.pool.settingsFor(ctx, taken)
	if err != nil {
		return nil, cannotGetSettings(b.name, err)
	}
	s.checkouts = append(s.checkouts[max(0, len(s.checkouts)+1-maxCheckouts):], checkout{taken, found})
	return found, nil
}

func (s *sharing) wanted(own *seat, hooked settings) settings {
	for len(s.marks) == 0 && len(s.changes) > 0 && s.changes[0].seat.isLeft.Load() {
		maps.Copy(s.common, s.changes[0].values)
		s.changes = s.changes[1:]
	}
	wanted, chosen := maps.Clone(s.base), settings{}
	maps.Copy(wanted, s.common)
	for _, c := range s.changes {
		if c.seat.isLeft.Load() {
			maps.Copy(wanted, c.values)
		} else if c.seat == own {
			maps.Copy(chosen, c.values)
		}
	}
	if hooked != nil {
		maps.Copy(wanted, s.base.changesTo(hooked))
	}
	maps.Copy(wanted, chosen)
	return wanted
}

// sit gives the connection the settings of the seat whose statement comes next.
func (b *branch) sit(ctx context.Context, o origin, text string, kind settingKind) *Error {
	s := &b.sharing
	defer b.noteEarly(text)
	defer b.followSavepoint(o.seat, text)
	if kind == setsUnseen && o.inner == nil && s.base == nil {
		kind = setsNothing
	}
	if s.base == nil && kind == setsNothing && b.pool.hookKeys.areAlike(s.first, o.seat.taken) || !b.canAsk() {
		return nil
	}
	hooked, err := b.hooked(ctx, o.seat.taken)
	if err != nil {
		return err
	}
	if s.base == nil || s.pending != nil || s.isStale || !b.pool.isComplete(s.actual) && !isAboutLastStatement(text) {
		if err := b.read(ctx); err != nil {
			return err
		}
	}
	if wrong := s.actual.changesTo(s.wanted(o.seat, hooked)); len(wrong) > 0 {
		if err := b.pool.writeSettings(ctx, b.lease, wrong); err != nil {
			return b.otherSettings(err)
		}
		maps.Copy(s.actual, wrong)
		s.hasWritten = true
	}
	if kind != setsNothing {
		s.count++
		s.pending = &change{seat: o.seat, number: s.count, kind: kind, text: text}
		for i := o.inner; i != nil && kind != setsLastingly; i = i.parent {
			s.pending.inner = i
		}
	}
	return nil
}

// noteEarly learns of each statement, until there is one that beginAgain could not repeat.
func (b *branch) noteEarly(text string) {
	s := &b.sharing
	if s.isPastBegin = s.isPastBegin || b.hasQuery || !repeatableForm.MatchString(text); !s.isPastBegin {
		for one := range strings.SplitSeq(strings.TrimRight(text, "; \t\r\n"), ";") {
			s.early = append(s.early, pgSQL(strings.TrimSpace(one)+"\n"))
		}
	}
}

// beginAgain drops the snapshot of a reading, because the application may still choose its level or lock a table.
func (b *branch) beginAgain(ctx context.Context) *Error {
	p, isPostgres := b.session.(*postgresSession)
	if s := &b.sharing; !isPostgres || b.hasQuery || s.isPastBegin || s.hasWritten {
		return nil
	}
	if _, err := p.run(ctx, append([]pgStatement{pgSQL("ROLLBACK AND CHAIN")}, b.sharing.early...)...); err != nil {
		return p.explainOwn(err)
	}
	p.mark, b.told = "", toldNothing
	return b.announce(ctx)
}

// followSavepoint learns of the application's own savepoints, such as those of GORM.
func (b *branch) followSavepoint(own *seat, text string) {
	if !isAboutSavepoint(strings.TrimRight(text, "; \n")) {
		return
	}
	text = strings.ToLower(strings.ReplaceAll(text, `"`, ""))
	if found := savepointForm.FindStringSubmatch(text); found != nil {
		b.sharing.mark(found[1]+found[2], own)
	} else if found := rollbackToForm.FindStringSubmatch(text); found != nil {
		b.undoSettings(found[1] + found[2])
	}
}

// mark takes no seat for the savepoint of a child, whose abort undoes the changes of all.
func (s *sharing) mark(savepoint string, own *seat) {
	if s.marks == nil {
		s.marks = map[string]mark{}
	}
	s.marks[savepoint] = mark{own, s.count}
}

// undoSettings follows a rollback to a savepoint. That of MySQL undoes none.
func (b *branch) undoSettings(savepoint string) {
	s := &b.sharing
	if s.isStale = !b.pool.isMySQL && s.base != nil; s.isStale {
		at, isKnown := s.marks[savepoint]
		s.changes = slices.DeleteFunc(s.changes, func(c *change) bool {
			return isKnown && c.number > at.count && (at.seat == nil || at.seat == c.seat || at.seat.isLeft.Load())
		})
	}
}

// endInner ends the local settings of an outermost Tx.
func (s *sharing) endInner(i *innerTx) {
	s.changes = slices.DeleteFunc(s.changes, func(c *change) bool { return c.inner == i })
	maps.DeleteFunc(s.marks, func(name string, at mark) bool { return name == i.savepoint || i.parent == nil && at.seat == i.seat })
}

// isSpoiled reports whether the connection may keep settings that the application will not reset on it.
func (b *branch) isSpoiled() bool {
	isHeld := func(c *change) bool { return c != nil && c.kind == setsLastingly && !c.seat.isLeft.Load() }
	s := &b.sharing
	return b.pool.isMySQL && s.hasWritten || isHeld(s.pending) || slices.ContainsFunc(s.changes, isHeld)
}
