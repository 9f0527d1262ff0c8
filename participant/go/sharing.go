package covenant

import (
	"context"
	"maps"
	"slices"
)

// This file refuses work that would get other settings from a branch's one session than from the connection that it was sent on.
// docs/internals/tenants.md has the steps, which have the same names in all libraries.

// A savepoint has what a rollback to it brings back.
type savepoint struct {
	name         string
	time         int
	taken        context.Context
	hasUnreadEnd bool
}

// sharing has the seats of one branch, whose connLock guards it. It sends nothing until a setting has changed after some work.
type sharing struct {
	*branch
	// taken is the context for which the pool's hooks have set the session up.
	taken context.Context
	seats map[*holder]*seat
	// handle is the seat of all statements directly on the handle, and what it sets holds for all.
	handle, current *seat
	// guest has sent the last statement, which counts as the handle's unless the guest turns out to be a Conn.
	guest   *holder
	inForce map[string]*change
	// worked has the settings of the work so far, and ended those with which turns have left uncommitted work.
	worked settings
	ended  []settings
	// good has the times of the keys that were in force during work with the current settings.
	good       map[string]int
	savepoints []savepoint
	// prepared has the texts that pgx runs for the names of prepared statements.
	prepared map[string]string
	// calls has the texts that have called a function, and lastCall is a function that no reading has preceded.
	calls    map[string]bool
	lastCall string
	// These are the times of the first and the last statement that set or worked, of the turn's begin, of the last statement of
	// any kind, and of the first work.
	first, seatedAt, turn, last, worker int
	// variables is how many of them the readings have.
	clock, variables int
	// isContested says that a later turn has changed a setting, so all further work must have worked. isUnread says that the
	// session still has the settings of the last work.
	isContested, isUnread                            bool
	hasHandedOver, hasUnreadEnd, isDue, isHookUndone bool
}

func newSharing(b *branch, taken context.Context) sharing {
	taken = b.pool.hookKeys.frozen(taken)
	return sharing{
		branch: b, taken: taken, handle: &seat{taken: taken, changes: map[string]*change{}}, seats: map[*holder]*seat{},
		inForce: map[string]*change{}, good: map[string]int{}, prepared: map[string]string{}, calls: map[string]bool{},
	}
}

func (s *sharing) tick() int {
	s.clock++
	return s.clock
}

func (s *sharing) scan(texts []string, how traits) scanned {
	if how.isPreparing {
		return scanned{works: s.pool.scan(texts, nil).works}
	}
	for i, text := range texts {
		if known, ok := s.prepared[text]; ok {
			texts = slices.Concat(texts[:i], []string{known}, texts[i+1:])
		}
	}
	return s.pool.scan(texts, how.args)
}

// seat returns the seat of a holder, which is nil for a statement on a pool of pgx. database/sql does not tell a Conn from a
// statement on the handle, so an unknown holder is a guest unless it is known to stay.
func (s *sharing) seat(h *holder, stays bool) *seat {
	s.settleGuest()
	if h != nil && s.seats[h] == nil && stays {
		maps.DeleteFunc(s.seats, func(old *holder, _ *seat) bool { return old.isLeft.Load() })
		s.seats[h] = &seat{holder: h, taken: s.pool.hookKeys.frozen(h.taken), changes: map[string]*change{}}
	}
	if own := s.seats[h]; own != nil {
		return own
	}
	s.guest = h
	return s.handle
}

// settleGuest makes up for the hand-over to a guest that still has its connection, and so is a Conn.
func (s *sharing) settleGuest() {
	h := s.guest
	if s.guest = nil; h == nil || h.isLeft.Load() {
		return
	}
	own := s.seat(h, true)
	// The turn only began if the statement has set something or worked.
	if s.seatedAt == s.last {
		s.current, s.turn, s.hasHandedOver, s.isDue = own, s.last, s.hasHandedOver || s.first < s.last, true
	}
	for name, c := range s.handle.changes {
		if c != nil && c.time > s.last {
			s.handle.changes[name], own.changes[name], c.earlier, c.seat = c.earlier, c, nil, own
			s.contest()
		}
	}
}

// before comes before each statement.
func (s *sharing) before(ctx context.Context, o origin, taken context.Context, found scanned) *Error {
	own, isUsed := s.seat(o.holder, o.inner != nil), s.current != nil
	s.last = s.tick()
	for _, one := range found.savepoints {
		s.follow(one[0], one[1], own)
	}
	if len(found.sets) == 0 && !found.works || !s.canAsk() {
		return nil
	}
	if _, isUse := found.sets["database"]; isUse && s.pool.isMySQL {
		if err := s.pool.home.beforeUse(ctx, s.lease.sql); err != nil {
			return s.unread(ctx, err)
		}
	}
	s.takeTurn(own, taken)
	if err := s.learn(ctx, found.function); err != nil {
		return err
	} else if err := s.checkOut(ctx, own, isUsed); err != nil {
		return err
	}
	if found.works {
		// Outside a Tx, the work would commit at once.
		defer func() { own.hasUncommitted, s.hasUnreadEnd = o.inner != nil, s.hasUnreadEnd || o.inner == nil }()
	}
	if len(found.sets) > 0 || found.function != "" && s.pool.server.isSetter(found.function) {
		return s.set(ctx, own, found)
	}
	err := s.work(ctx, own)
	if found.function != "" && !s.hasHandedOver {
		// The catalog is not read for a single connection, so the call counts both as work and as a change.
		s.lastCall, s.good = found.function, map[string]int{}
		s.putInForce(s.record(own, found)...)
	}
	return err
}

// takeTurn makes a seat the current one. The handle counts as another connection if the hooks may tell its contexts apart.
func (s *sharing) takeTurn(own *seat, taken context.Context) {
	if s.current == nil {
		s.first, s.isDue = s.last, true
	} else if own != s.current || own == s.handle && !s.pool.areAlike(own.taken, taken) {
		s.handOver()
	}
	if s.current, s.seatedAt = own, s.last; own == s.handle {
		own.taken = s.pool.hookKeys.frozen(taken)
	}
}

func (s *sharing) handOver() {
	s.hasUnreadEnd = s.hasUnreadEnd || s.current.hasUncommitted
	s.turn, s.hasHandedOver, s.isDue = s.tick(), true, true
}

// end follows the end of an outermost Tx that began at the time since. MySQL's rollback undoes no setting.
func (s *sharing) end(own *seat, keep bool, since int) {
	for _, c := range own.changes {
		for ; c != nil && c.time > since; c = c.earlier {
			c.hasEnded, c.isDropped = true, c.isDropped || !keep && !s.pool.isMySQL
		}
	}
	if own.hasUncommitted = own.hasUncommitted && keep; own == s.current {
		s.handOver()
	}
	own.hasUncommitted = false
}

// learn reads the catalog if a call matters now, and completes earlier readings with new variables.
func (s *sharing) learn(ctx context.Context, function string) *Error {
	if s.hasHandedOver && (function != "" || s.isDue && len(s.calls) > 0) {
		if err := s.pool.readCatalog(ctx, s.lease); err != nil {
			return s.unread(ctx, err)
		}
	}
	if s.hasHandedOver && s.lastCall != "" && s.pool.server.isSetter(s.lastCall) {
		if s.isContested {
			return s.refusal("%.200s has changed a setting after earlier work", s.lastCall)
		}
		// No reading has preceded it, so the settings of the work before it are not known.
		s.worked, s.worker, s.isUnread = nil, 0, false
	}
	fresh := s.pool.server.add()[s.variables:]
	s.lastCall, s.variables, s.isDue = "", s.variables+len(fresh), s.isDue || len(fresh) > 0
	if len(fresh) == 0 || s.worked == nil && s.ended == nil {
		return nil
	}
	now, err := s.read(ctx)
	for _, reading := range append([]settings{s.worked}, s.ended...) {
		for _, name := range fresh {
			if _, isRead := reading[name]; !isRead && reading != nil {
				reading[name] = now[name]
			}
		}
	}
	return err
}

func (s *sharing) set(ctx context.Context, own *seat, found scanned) *Error {
	if found.works {
		if err := s.checkOwn(ctx, own, found); err != nil {
			return err
		}
	}
	made := s.record(own, found)
	if found.function != "" || slices.ContainsFunc(made, func(c *change) bool { return !s.isRepeat(c) }) {
		if err := s.note(ctx); err != nil {
			return err
		}
		s.contest()
	}
	s.putInForce(made...)
	return nil
}

// contest follows a change, which earlier work must not notice if that belongs to an earlier turn.
func (s *sharing) contest() {
	s.isContested = s.isContested || s.worker != 0 && s.worker < s.turn
}

func (s *sharing) isRepeat(c *change) bool {
	old := s.inForce[c.name]
	return old != nil && old.key == c.key && !slices.ContainsFunc(slices.Collect(maps.Values(s.inForce)), func(one *change) bool {
		return one.time > old.time && s.mayOverlap(c, one)
	})
}

// mayOverlap reports whether the order of two changes with different names may matter.
func (s *sharing) mayOverlap(one, other *change) bool {
	return (one.isOpaque() || other.isOpaque()) && s.isReal(one) && s.isReal(other)
}

func (s *sharing) putInForce(made ...*change) {
	for _, c := range made {
		c.covered, s.inForce[c.name], s.isDue = s.inForce[c.name], c, true
	}
}

// note reads the settings of the work so far, because they are about to change.
func (s *sharing) note(ctx context.Context) *Error {
	if !s.isUnread && !s.hasUnreadEnd {
		return nil
	}
	now, err := s.read(ctx)
	s.keep(now)
	return err
}

func (s *sharing) keep(now settings) {
	if s.isUnread {
		s.worked = now
	}
	if s.hasUnreadEnd && !s.pool.isMySQL && !slices.ContainsFunc(s.ended, func(one settings) bool { return maps.Equal(one, now) }) {
		s.ended = append(s.ended, now)
	}
	s.isUnread, s.hasUnreadEnd = false, false
}

func (s *sharing) work(ctx context.Context, own *seat) *Error {
	if s.worker == 0 {
		s.worker = s.tick()
	}
	if !s.isUnread && s.isContested && s.worked != nil {
		if err := s.compare(ctx, s.worked, "earlier work had", s.isFree); err != nil {
			return err
		}
	} else if !s.isUnread {
		clear(s.good)
	}
	if s.isUnread = true; !s.isDue {
		return nil
	}
	err := s.checkOwn(ctx, own, scanned{})
	maps.Copy(s.good, s.keysInForce())
	s.isDue = false
	return err
}

// keysInForce has the times of the changes that the pool's hooks cannot have replaced.
func (s *sharing) keysInForce() map[string]int {
	times := map[string]int{}
	for _, c := range s.inForce {
		if hook := s.inForce[hooked]; hook == nil || c.time > hook.time {
			times[c.key] = c.time
		}
	}
	return times
}

// isFree reports whether only the handle has set a name, which then holds for all work.
func (s *sharing) isFree(name string) bool {
	c := s.inForce[name]
	for c != nil && c.seat == s.handle && c.covered != nil {
		c = c.covered
	}
	return c != nil && c.seat == s.handle && s.keysInForce()[s.inForce[name].key] != 0
}

// checkOwn refuses work if the session has other changes than the seat would have by itself.
func (s *sharing) checkOwn(ctx context.Context, own *seat, found scanned) *Error {
	wanted, keys, hasOrigin := s.wanted(own), s.keysInForce(), s.hasOrigin(own)
	// has reports whether the keys include a wanted change, after the seat's earlier ones that it may replace.
	has := func(keys map[string]int, c *change) bool {
		return keys[c.key] != 0 && !slices.ContainsFunc(slices.Collect(maps.Values(wanted)), func(one *change) bool {
			return one.time < c.time && keys[one.key] > keys[c.key] && s.mayOverlap(c, one)
		})
	}
	isSetFirst := func(name string) bool { _, ok := found.setsFirst[name]; return ok }
	for _, name := range slices.Sorted(maps.Keys(wanted)) {
		if c := wanted[name]; s.isReal(c) && !isSetFirst(name) && !has(keys, c) && (!s.isUnread || !has(s.good, c)) {
			return s.foreign(ctx, c, "has run "+c.text)
		}
	}
	if hasOrigin {
		return s.compareWithOrigin(ctx, own, func(name string) bool { return wanted[name] != nil || isSetFirst(name) })
	}
	for _, name := range slices.Sorted(maps.Keys(s.inForce)) {
		// A call that has run before may be the first of several that set a connection up.
		if c := s.inForce[name]; wanted[name] == nil && name != hooked && s.isReal(c) && !isSetFirst(name) && !s.calls[found.text] {
			return s.foreign(ctx, c, "has the pool's default")
		}
	}
	return nil
}

// follow learns of a SAVEPOINT, a RELEASE or a ROLLBACK to one. own is nil for that of a child.
func (s *sharing) follow(word, name string, own *seat) {
	if word == "SAVEPOINT" {
		s.savepoints = append(s.savepoints, savepoint{name, s.tick(), s.taken, s.hasUnreadEnd})
		return
	}
	for at, one := range slices.Backward(s.savepoints) {
		if one.name == name {
			if s.savepoints = s.savepoints[:at]; word == "ROLLBACK" && !s.pool.isMySQL {
				s.savepoints = append(s.savepoints, one)
				s.undo(one, own)
			}
			return
		}
	}
}

// failed says that the last statement has failed, and so has set nothing.
func (s *sharing) failed() {
	s.undo(savepoint{time: s.last, taken: s.taken}, nil)
}

// undo takes back the changes after a savepoint. Other seats than own still want theirs, unless own is nil.
func (s *sharing) undo(to savepoint, own *seat) {
	s.taken = to.taken
	for name, last := range s.inForce {
		c := last
		for ; c != nil && c.time > to.time; c = c.covered {
			c.isDropped, s.isDue, s.isHookUndone = c.isDropped || own == nil || c.seat == own, true, s.isHookUndone || name == hooked
		}
		if s.inForce[name] = c; c == nil {
			delete(s.inForce, name)
		}
		if c != last && (c == nil || c.key != last.key || c.isOpaque()) && s.isReal(last) {
			s.isUnread, s.hasUnreadEnd, s.good = false, s.hasUnreadEnd && to.hasUnreadEnd, map[string]int{}
		}
	}
}

// beforeCommit refuses the commit if it would give deferred triggers other settings than their own connection's commit.
func (s *sharing) beforeCommit(ctx context.Context) *Error {
	if s.settleGuest(); len(s.ended) == 0 && (!s.isContested || s.lastCall == "") || !s.canAsk() {
		return nil
	} else if err := s.learn(ctx, ""); err != nil {
		return err
	}
	for _, one := range s.ended {
		if refusal := s.compare(ctx, one, "the deferred triggers of earlier work need", s.isFree); s.isBroken {
			return refusal
		} else if refusal != nil {
			if found, err := askPostgres(ctx, s.lease, pgHasDeferredTriggers); err != nil || found == "" {
				return s.unread(ctx, err)
			}
			return refusal
		}
	}
	return nil
}

// isSpoiled reports whether the connection keeps a setting that the application will not reset on it, so that it must be closed.
// That is also so if a rollback has undone a hook's change, which the hook may remember.
func (s *sharing) isSpoiled(hasFailed bool) bool {
	s.settleGuest()
	for _, c := range s.inForce {
		for c != nil && !s.isLasting(c) {
			c = c.covered
		}
		if c != nil && c.seat != s.handle && (hasFailed || c.isDropped || c.seat.holder != nil && !c.seat.holder.isLeft.Load()) {
			return true
		}
	}
	return s.isHookUndone
}
