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

// A seat is one connection or Tx of the application that shares a branch's session with the others. A statement on a pool is a
// seat of its own.
type seat struct {
	// taken is the context with which the application would have taken the connection from its pool.
	taken context.Context
	// isLeft says that the application is done with the seat, so that its settings now hold for the other seats too.
	isLeft atomic.Bool
}

// A change is what a statement has set.
type change struct {
	seat *seat
	// inner is the outermost Tx if the change ends with that Tx, and otherwise nil.
	inner *innerTx
	// number is the value of sharing.count when the change was made.
	number int
	kind   settingKind
	text   string
	values settings
}

// A checkout has the settings that the pool's hooks give a connection for one context.
type checkout struct {
	taken    context.Context
	settings settings
}

// sharing lets each seat keep its own settings on the one connection of a branch. The branch's connLock guards it. A reading is
// one call of branch.read. docs/internals/tenants.md has the algorithm, which all libraries follow.
type sharing struct {
	// first is the context with which the branch borrowed its connection.
	first context.Context
	// base is the first reading, and nil before it. left has the oldest changes of seats that have left, which hold for all.
	// actual is what the session has now, apart from the pending change.
	base, left, actual settings
	// changes are those that are still in effect and not merged into left, oldest first.
	changes []*change
	// pending stands for the statements since the last reading, or is nil. Any of them may have changed a setting.
	pending *change
	// savepoints has the state at each savepoint, by its name.
	savepoints map[string]savepoint
	count      int
	checkouts  []checkout
	checks     deferredChecks
	// outsideTx is the turn of the statements that are in no Tx.
	outsideTx *turn
	// early has the statements that beginAgain must repeat. It is nil after one that cannot be repeated.
	early []pgStatement
	// isStale says that a rollback has followed the last reading, hasWritten that the library has written a setting, and hasLock
	// that the application ran LOCK before its first query.
	isStale, hasWritten, hasLock bool
}

// A savepoint has the seat that set it, the number of changes before it, and whether a reading preceded it.
type savepoint struct {
	seat    *seat
	count   int
	hasBase bool
}

func (b *branch) otherSettings(ctx context.Context, cause error) *Error {
	if b.isBroken = true; ctx.Err() != nil {
		return swallowed(b.name, cause)
	} else if !b.session.isServerError(cause) {
		return unreachable(b.name, cause)
	}
	return cannotGetSettings(b.name, cause)
}

func cannotGetSettings(database string, why error) *Error {
	return newError(ErrMisuse, "OTHER_SETTINGS", "a statement in %s was not sent, because it cannot get the settings of its own connection (%v); use one tenant in each transaction", database, why)
}

// canAsk reports whether the settings can be read now. That is not so in SQLite, or in a failed transaction of PostgreSQL.
func (b *branch) canAsk() bool {
	_, isPostgres := b.session.(*postgresSession)
	return isPostgres && b.session.failure() == nil || b.pool.isMySQL && !b.pool.hasDriver("sqlite")
}

// read gets the session's settings from the server, and records the difference to actual as the values of the pending change.
func (b *branch) read(ctx context.Context) *Error {
	s := &b.sharing
	now, err := b.pool.readSettings(ctx, b.lease)
	if err != nil {
		return b.otherSettings(ctx, err)
	}
	if s.base == nil {
		s.base, s.left, s.actual = maps.Clone(now), settings{}, now
	}
	for name, value := range now {
		if isVariable(name) && s.base[name] == "" {
			s.base[name] = value
		}
	}
	if c := s.pending; c != nil && !s.isStale {
		c.values = s.actual.changesTo(now)
		// A statement that makes a local value lasting causes no difference, so the names in its text count too.
		for _, name := range matches(targetForm, strings.ToLower(c.text)) {
			if now[name] != "" {
				c.values[name] = now[name]
			}
		}
		if len(c.values) > 0 {
			s.changes = append(s.changes, c)
		}
		if c.inner == nil {
			for name := range c.values {
				delete(s.checks.ofWriter, name)
			}
		}
	}
	s.actual, s.pending, s.isStale = now, nil, false
	return b.beginAgain(ctx)
}

// settle reads the pending change, if there is one. It must precede a savepoint and the end of a Tx.
func (b *branch) settle(ctx context.Context) *Error {
	if b.sharing.pending == nil || !b.canAsk() {
		return nil
	}
	return b.read(ctx)
}

// hooked returns the settings that the pool's hooks would give the context taken, or nil if the branch's connection got the same.
func (b *branch) hooked(ctx, taken context.Context) (settings, *Error) {
	s, keys := &b.sharing, b.pool.hookKeys
	if keys.areAlike(s.first, taken) {
		return nil, nil
	}
	for _, known := range s.checkouts {
		if keys.areAlike(known.taken, taken) && (known.settings == nil || b.pool.isComplete(known.settings)) {
			return known.settings, nil
		}
	}
	found, err := b.pool.settingsFor(ctx, taken)
	if err != nil && !b.hooksSetNothing(ctx, taken) {
		return nil, cannotGetSettings(b.name, err)
	}
	s.checkouts = append(s.checkouts[max(0, len(s.checkouts)+1-maxCheckouts):], checkout{keys.frozen(taken), found})
	return found, nil
}

// common returns the settings of a seat that has set nothing and has the branch's own context.
func (b *branch) common() settings {
	return b.wanted(&seat{taken: b.sharing.first}, nil)
}

// wanted returns a seat's settings. Each of these overrides the last: base, what other seats have left, hooked, its own changes.
func (b *branch) wanted(own *seat, hooked settings) settings {
	s := &b.sharing
	// A lasting change reaches only seats with a like context, because the hooks would replace another tenant's settings.
	reaches := func(c *change, taken context.Context) bool {
		return c.seat.isLeft.Load() && (c.kind != setsLastingly || b.pool.hookKeys.areAlike(c.seat.taken, taken))
	}
	for len(s.savepoints) == 0 && len(s.changes) > 0 && reaches(s.changes[0], s.first) {
		maps.Copy(s.left, s.changes[0].values)
		s.changes = s.changes[1:]
	}
	wanted, chosen := s.base.with(s.left), settings{}
	for _, c := range s.changes {
		if reaches(c, own.taken) {
			maps.Copy(wanted, c.values)
		} else if c.seat == own {
			maps.Copy(chosen, c.values)
		}
	}
	if hooked != nil {
		changes := s.base.changesTo(hooked)
		b.pool.hookKeys.haveChosen.CompareAndSwap(false, len(changes) > 0)
		maps.Copy(wanted, changes)
	}
	maps.Copy(wanted, chosen)
	return wanted
}

// sit gives the connection the settings of the seat whose statement comes next.
func (b *branch) sit(ctx context.Context, o origin, text string, kind settingKind) *Error {
	s := &b.sharing
	if b.transaction.covenant.sharingRule == SettingsShared {
		return nil
	}
	defer b.noteEarly(text)
	defer b.followSavepoint(o.seat, text)
	if kind == setsUnseen && o.inner == nil && s.base == nil {
		kind = setsNothing
	}
	// A reading or a writing would take the snapshot, which must follow SET TRANSACTION.
	isEarly := !b.hasQuery && !b.pool.isMySQL && firstWord(text) == "SET" && isRepeatable(parameterForm.ReplaceAllString(text, "0"))
	defer func() {
		if !isEarly && !isAboutSavepoint(text) {
			s.checks.ran(s.turnOf(o), kind == setsUnseen || kind == setsNothing && !looksLikeARead(text))
		}
	}()
	if kind == setsNothing && (isEarly || s.base == nil && !s.isStale && b.pool.hookKeys.areAlike(s.first, o.seat.taken)) || !b.canAsk() {
		return nil
	}
	if s.base == nil && s.hasLock && !b.hasQuery && !b.pool.isMySQL && b.pool.hookKeys.areAlike(s.first, o.seat.taken) {
		// The application has locked a table and may lock more. Above READ COMMITTED, a reading would take the snapshot too
		// early, and the application's queries would miss the last commits to those tables.
		if level, err := b.session.isolation(ctx); err != nil || !strings.HasPrefix(level, "READ ") {
			return err
		}
	}
	if err := b.catchUp(ctx); err != nil {
		return err
	}
	hooked, err := b.hooked(ctx, o.seat.taken)
	if err != nil {
		return err
	}
	if c := s.pending; isEarly && s.early == nil && !s.isStale && c != nil && c.inner == nil && o.inner == nil && (c.seat == o.seat || c.seat.isLeft.Load()) {
		c.kind, c.text = max(c.kind, kind), c.text+";"+text
		return nil
	}
	if b.mustRead(o.seat, hooked, text, kind) {
		if err := b.read(ctx); err != nil {
			return err
		}
	}
	wrong := s.actual.changesTo(b.wanted(o.seat, hooked))
	if o.inner == nil && (len(wrong) > 0 || kind == setsLastingly) {
		s.outsideTx = new(turn)
	}
	if len(wrong) > 0 || kind == setsLastingly || kind != setsNothing && o.inner != nil {
		if err := b.beforeChange(ctx, s.turnOf(o)); err != nil {
			return err
		}
	}
	// Only the role decides whether a SET works.
	if _, hasRole := wrong["role"]; hasRole || !isEarly {
		if err := b.write(ctx, wrong); err != nil {
			return err
		}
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

func (s *sharing) turnOf(o origin) *turn {
	t := s.outsideTx
	for i := o.inner; i != nil; i = i.parent {
		t = &i.turn
	}
	return t
}

// mustRead reports whether a statement needs a reading first. Consecutive ordinary statements of one seat need none.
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
		return b.otherSettings(ctx, err)
	}
	for name, value := range changes {
		if _, isKept := s.checks.ofWriter[name]; s.checks.ofWriter != nil && !isKept {
			s.checks.ofWriter[name] = s.actual[name]
		}
		s.actual[name] = value
	}
	s.hasWritten, s.early = true, nil
	return nil
}

// noteEarly adds a statement to early, or sets early to nil if beginAgain could not repeat the statement.
func (b *branch) noteEarly(text string) {
	s := &b.sharing
	s.hasLock = s.hasLock || !b.hasQuery && firstWord(text) == "LOCK"
	if s.early == nil || b.hasQuery || b.isUnread || !isRepeatable(text) {
		s.early = nil
	} else {
		s.early = append(s.early, pgSQL(text+"\n"))
	}
}

// beginAgain restarts a transaction in which only a reading has taken the snapshot, and repeats the statements so far. The
// application may still want to choose its isolation level or lock a table.
func (b *branch) beginAgain(ctx context.Context) *Error {
	p, isPostgres := b.session.(*postgresSession)
	if !isPostgres || b.hasQuery || b.sharing.early == nil {
		return nil
	}
	if _, err := p.run(ctx, append([]pgStatement{pgSQL("ROLLBACK AND CHAIN")}, b.sharing.early...)...); err != nil {
		return p.explainOwn(err)
	}
	p.openFlag, b.told = "", toldNothing
	return b.announce(ctx)
}

// followSavepoint learns of the application's own savepoints, such as those of GORM.
func (b *branch) followSavepoint(own *seat, text string) {
	if !isAboutSavepoint(strings.TrimRight(text, "; \n")) {
		return
	}
	text = strings.ToLower(strings.ReplaceAll(text, `"`, ""))
	if found := savepointForm.FindStringSubmatch(text); found != nil {
		b.sharing.noteSavepoint(found[1]+found[2], own)
	} else if found := rollbackToForm.FindStringSubmatch(text); found != nil {
		b.undone(found[1] + found[2])
	}
}

// noteSavepoint records a savepoint. own is nil for that of a child, whose abort undoes the changes of all seats.
func (s *sharing) noteSavepoint(name string, own *seat) {
	s.savepoints[name] = savepoint{own, s.count, s.base != nil}
}

// undone drops the changes that a rollback to a savepoint has undone. In MySQL, a rollback undoes no setting.
func (b *branch) undone(name string) {
	s := &b.sharing
	if s.isStale = s.isStale || !b.pool.isMySQL && s.base != nil; s.isStale {
		at, isKnown := s.savepoints[name]
		if isKnown && !at.hasBase {
			s.base = nil
		}
		isUndone := func(c *change) bool {
			return isKnown && c.number > at.count && (at.seat == nil || at.seat == c.seat || at.seat.isLeft.Load())
		}
		s.changes, s.checks.isStale = slices.DeleteFunc(s.changes, isUndone), s.checks.canTell == "true"
	}
}

// endInner ends the local settings of an outermost Tx.
func (s *sharing) endInner(i *innerTx) {
	s.changes = slices.DeleteFunc(s.changes, func(c *change) bool { return c.inner == i })
	maps.DeleteFunc(s.savepoints, func(name string, at savepoint) bool {
		return name == i.savepoint || i.parent == nil && at.seat == i.seat
	})
}

// mayKeepSettings reports whether the connection may keep settings that the application will not reset on it.
func (b *branch) mayKeepSettings() bool {
	isHeld := func(c *change) bool { return c != nil && c.kind == setsLastingly && !c.seat.isLeft.Load() }
	s := &b.sharing
	return b.pool.isMySQL && s.hasWritten || isHeld(s.pending) || slices.ContainsFunc(s.changes, isHeld)
}
