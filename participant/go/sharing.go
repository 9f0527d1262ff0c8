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

// sharing keeps the settings of seats apart on the one connection of a branch. It belongs to the holder of connLock.
// docs/internals/tenants.md has the algorithm, which all libraries follow.
type sharing struct {
	first context.Context
	// base is the first reading, and left what the seats that have left have set since.
	base, left, actual settings
	changes            []*change
	// pending stands for the statements since the last reading. Any of them may have called a function.
	pending *change
	// local has the last local change of each setting, for the warning about one that a statement lacks.
	local map[string]*change
	// savepoints has each open savepoint by its name.
	savepoints map[string]savepoint
	count      int
	checkouts  []checkout
	checks     deferredChecks
	// outsideTx is the turn of the statements that are in no Tx.
	outsideTx *turn
	// early has all statements so far. It is nil after one that beginAgain could not repeat.
	early []pgStatement
	// isStale says that a rollback has followed the last reading.
	isStale, hasWritten, hasLock bool
}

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

func (b *branch) canAsk() bool {
	_, isPostgres := b.session.(*postgresSession)
	return isPostgres && b.session.failure() == nil || b.pool.isMySQL && !b.pool.hasDriver("sqlite")
}

// read asks the server, and completes the pending change.
func (b *branch) read(ctx context.Context) *Error {
	s := &b.sharing
	now, err := b.pool.readSettings(ctx, b.lease)
	if err != nil {
		return b.otherSettings(ctx, err)
	}
	if s.base == nil {
		s.base, s.left, s.actual, s.local = maps.Clone(now), settings{}, now, map[string]*change{}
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
		for name := range c.values {
			if c.inner == nil {
				delete(s.checks.ofWriter, name)
			} else {
				s.local[name] = c
			}
		}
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

// common are the settings that hold for all.
func (b *branch) common() settings {
	return b.wanted(&seat{taken: b.sharing.first}, nil)
}

func (b *branch) wanted(own *seat, hooked settings) settings {
	s := &b.sharing
	// The hooks would replace what another tenant has left on a connection.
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
		// It has locked a table and may lock more, so a reading would make all its queries miss the last commits to those.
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
	if kind == setsNothing && len(s.local) > 0 && b.transaction.covenant.sharingRule == 0 && isQuery(text) {
		b.warnOfLost(o.seat)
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

// warnOfLost comes before a query, which may lack a local setting that it would have had in 0.1.4.
func (b *branch) warnOfLost(own *seat) {
	s, c := &b.sharing, b.transaction.covenant
	for name, local := range s.local {
		isChosen := func(one *change) bool { _, isSet := one.values[name]; return isSet && one.seat == own }
		if s.actual[name] != s.base[name] || s.actual[name] == local.values[name] || slices.ContainsFunc(s.changes, isChosen) {
			continue
		}
		if _, hasWarned := c.warnings.LoadOrStore("lost setting", nil); !hasWarned {
			c.log.Warn("covenant: a statement ran without the local value of "+name+", which holds only for the Tx that set it; set Config.ConnectionSettings to SettingsShared to let it hold for the whole block as in 0.1.4, or to SettingsSeparate to keep this", "database", b.name)
		}
	}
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

// noteEarly learns of each statement, until there is one that beginAgain could not repeat.
func (b *branch) noteEarly(text string) {
	s := &b.sharing
	s.hasLock = s.hasLock || !b.hasQuery && firstWord(text) == "LOCK"
	if s.early == nil || b.hasQuery || b.isUnread || !isRepeatable(text) {
		s.early = nil
	} else {
		s.early = append(s.early, pgSQL(text+"\n"))
	}
}

// beginAgain drops the snapshot of a reading, because the application may still choose its level or lock a table.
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

// noteSavepoint takes no seat for the savepoint of a child, whose abort undoes the changes of all.
func (s *sharing) noteSavepoint(name string, own *seat) {
	if s.savepoints == nil {
		s.savepoints = map[string]savepoint{}
	}
	s.savepoints[name] = savepoint{own, s.count, s.base != nil}
}

// undone follows a rollback to a savepoint. That of MySQL undoes none.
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
		maps.DeleteFunc(s.local, func(_ string, c *change) bool { return isUndone(c) })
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
