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
	// pending stands for the statements since the last reading. Any of them may have called a function.
	pending *change
	// ofWriter has what the library has overwritten since the application's last write.
	ofWriter settings
	// marks have the number of changes at each savepoint.
	marks     map[string]mark
	count     int
	checkouts []checkout
	// isStale says that a rollback has followed the last reading.
	isStale, hasWritten bool
	// early has all statements so far, unless isPastBegin.
	early                []pgStatement
	isPastBegin, hasLock bool
}

type mark struct {
	seat    *seat
	count   int
	hasBase bool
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
		maps.DeleteFunc(s.ofWriter, func(name, _ string) bool { _, isSet := c.values[name]; return isSet && c.inner == nil })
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
	s.checkouts = append(s.checkouts[max(0, len(s.checkouts)+1-maxCheckouts):], checkout{keys.frozen(taken), found})
	return found, nil
}

func (b *branch) wanted(own *seat, hooked settings) settings {
	s := &b.sharing
	// The hooks would replace what another tenant has left on a connection.
	reaches := func(c *change, taken context.Context) bool {
		return c.seat.isLeft.Load() && (c.kind != setsLastingly || b.pool.hookKeys.areAlike(c.seat.taken, taken))
	}
	for len(s.marks) == 0 && len(s.changes) > 0 && reaches(s.changes[0], s.first) {
		maps.Copy(s.common, s.changes[0].values)
		s.changes = s.changes[1:]
	}
	wanted, chosen := maps.Clone(s.base), settings{}
	maps.Copy(wanted, s.common)
	for _, c := range s.changes {
		if reaches(c, own.taken) {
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
	if s.base == nil && !s.isStale && kind == setsNothing && b.pool.hookKeys.areAlike(s.first, o.seat.taken) || !b.canAsk() {
		return nil
	}
	if s.base == nil && s.hasLock && !b.hasQuery && !b.pool.isMySQL && b.pool.hookKeys.areAlike(s.first, o.seat.taken) {
		// It has locked a table and may lock more, so a reading would make all its queries miss the last commits to those.
		if level, err := b.session.isolation(ctx); err != nil || !strings.HasPrefix(level, "READ ") {
			return err
		}
	}
	hooked, err := b.hooked(ctx, o.seat.taken)
	if err != nil {
		return err
	}
	if b.mustRead(o.seat, hooked, text, kind) {
		if err := b.read(ctx); err != nil {
			return err
		}
	}
	if err := b.write(ctx, s.actual.changesTo(b.wanted(o.seat, hooked))); err != nil {
		return err
	}
	if kind == setsUnseen || kind == setsNothing && !looksLikeARead(text) && !isAboutSavepoint(text) {
		s.ofWriter = settings{}
	}
	if s.pending == nil {
		s.count++
		s.pending = &change{number: s.count, kind: kind}
		for i := o.inner; i != nil && kind != setsLastingly && !b.pool.isMySQL; i = i.parent {
			s.pending.inner = i
		}
	}
	if s.pending.seat = o.seat; kind > setsUnseen {
		s.pending.text = text
	}
	return nil
}

// mustRead is false while ordinary statements of one connection follow each other.
func (b *branch) mustRead(own *seat, hooked settings, text string, kind settingKind) bool {
	s := &b.sharing
	if s.base == nil || s.isStale || !b.pool.isComplete(s.actual) && !isAboutLastStatement(text) {
		return true
	}
	c := s.pending
	return c != nil && (max(c.kind, kind) > setsUnseen || c.seat != own && (!c.seat.isLeft.Load() || kind == setsUnseen && len(b.inners) > 0) ||
		firstWord(text) == "SAVEPOINT" || len(s.actual.changesTo(b.wanted(own, hooked))) > 0)
}

func (b *branch) write(ctx context.Context, changes settings) *Error {
	s := &b.sharing
	if len(changes) == 0 {
		return nil
	}
	if err := b.pool.writeSettings(ctx, b.lease, changes); err != nil {
		return b.otherSettings(err)
	}
	for name, value := range changes {
		// The role would also need the rights on the agent's tables.
		if _, isKept := s.ofWriter[name]; s.ofWriter != nil && !isKept && name != "role" {
			s.ofWriter[name] = s.actual[name]
		}
		s.actual[name] = value
	}
	s.hasWritten = true
	return nil
}

// restoreWriter gives the deferred triggers of PostgreSQL the settings of the last write.
func (b *branch) restoreWriter(ctx context.Context) *Error {
	if len(b.sharing.ofWriter) == 0 || b.pool.isMySQL || !b.canAsk() {
		return nil
	}
	return b.write(ctx, b.sharing.ofWriter)
}

// noteEarly learns of each statement, until there is one that beginAgain could not repeat.
func (b *branch) noteEarly(text string) {
	s := &b.sharing
	s.hasLock = s.hasLock || !b.hasQuery && firstWord(text) == "LOCK"
	if s.isPastBegin = s.isPastBegin || b.hasQuery || b.isUnread || !isRepeatable(text); !s.isPastBegin {
		s.early = append(s.early, pgSQL(text+"\n"))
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
	s.marks[savepoint] = mark{own, s.count, s.base != nil}
}

// undoSettings follows a rollback to a savepoint. That of MySQL undoes none.
func (b *branch) undoSettings(savepoint string) {
	s := &b.sharing
	if s.isStale = s.isStale || !b.pool.isMySQL && s.base != nil; s.isStale {
		at, isKnown := s.marks[savepoint]
		if isKnown && !at.hasBase {
			s.base = nil
		}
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
