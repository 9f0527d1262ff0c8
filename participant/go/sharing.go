package covenant

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// This file refuses work that would get other settings from a branch's one session than from the connection that it was sent on.
// docs/internals/tenants.md has the steps, which have the same names in all libraries.

const cureForTenants = "use a transaction for each tenant, qualified names, or one connection"

// sharing has the seats of one branch, whose connLock guards it. It sends nothing until a setting has changed after some work.
type sharing struct {
	*branch
	// taken is the context for which the pool's hooks have set the session up.
	taken     context.Context
	checkouts []checkout
	seats     map[*holder]*seat
	// handle is the seat of all statements directly on the handle, and what it sets holds for all. hooks owns what checkOut finds.
	handle, hooks, current *seat
	// guest has sent the last statement, which counts as the handle's unless the guest turns out to be a Conn.
	guest   *holder
	inForce changes
	// checked has what each seat wanted when it last worked. For those names, it is enough that the session has worked.
	checked map[*seat]changes
	// free has the names that only the handle has set.
	free map[string]bool
	// worked has the settings of the work so far, and ended those with which turns have left uncommitted work.
	worked settings
	ended  []settings
	// chosen has the names that somebody may have set, as of the last reading.
	chosen     []string
	savepoints []savepoint
	// prepared has the texts that pgx runs for the names of prepared statements.
	prepared map[string]string
	lastCall string
	clock    int
	// These are the times of the first and the last statement that set or worked, of the turn's begin, of the last statement of
	// any kind, and of the first work.
	first, seatedAt, turn, last, worker int
	// variables is how many of them the readings have.
	variables int
	// isContested says that a later turn has changed a setting, so all further work must have worked. isUnread says that the
	// session still has the settings of the last work.
	isContested, isUnread                                    bool
	hasHandedOver, hasUnreadEnd, isDue, isInTx, isHookUndone bool
}

type savepoint struct {
	name  string
	time  int
	taken context.Context
}

func newSharing(b *branch, taken context.Context) sharing {
	taken = b.pool.hookKeys.frozen(taken)
	return sharing{
		branch: b, taken: taken, handle: &seat{server: b.pool.server, taken: taken, changes: changes{}}, hooks: &seat{server: b.pool.server},
		seats: map[*holder]*seat{}, inForce: changes{}, checked: map[*seat]changes{}, free: map[string]bool{}, prepared: map[string]string{},
	}
}

func (s *sharing) tick() int {
	s.clock++
	return s.clock
}

func (s *sharing) scan(texts []string, how traits) scanned {
	if how.isPreparing {
		return scanned{work: s.pool.scan(texts, nil).work}
	}
	for i, text := range texts {
		if known, ok := s.prepared[text]; ok {
			texts = slices.Concat(texts[:i], []string{known}, texts[i+1:])
		}
	}
	return s.pool.scan(texts, how.args)
}

func (s *sharing) hasEarlierWork() bool {
	return s.worker != 0 && s.worker < s.turn
}

// before comes before each statement.
func (s *sharing) before(ctx context.Context, o origin, taken context.Context, found scanned) *Error {
	own := s.seat(o.holder, o.inner != nil)
	s.last, s.isInTx = s.tick(), o.inner != nil
	for _, one := range found.savepoints {
		s.follow(one[0], one[1], own)
	}
	if len(found.sets) == 0 && found.work == noWork || !s.canAsk() {
		return nil
	}
	if _, isUse := found.sets["database"]; isUse && s.pool.isMySQL {
		if err := s.pool.home.beforeUse(ctx, s.lease.sql); err != nil {
			return s.unread(ctx, err)
		}
	}
	isUsed := s.current != nil
	s.handOver(own, taken)
	if err := s.learnVariables(ctx); err != nil {
		return err
	} else if err := s.checkLastCall(ctx); err != nil {
		return err
	} else if err := s.checkOut(ctx, own, isUsed); err != nil {
		return err
	}
	if found.function != "" && s.hasHandedOver {
		if err := s.pool.readCatalog(ctx, s.lease); err != nil {
			return s.unread(ctx, err)
		}
	}
	if len(found.sets) > 0 || found.function != "" && s.pool.server.isSetter(found.function) {
		return s.set(ctx, own, found)
	}
	err := s.work(ctx, own)
	if found.function != "" && !s.hasHandedOver {
		// The catalog is not read for a single connection, so the call counts both as work and as a setting.
		made := own.record(found, s.tick())
		s.putInForce(made)
		s.lastCall, made[0].isUnnoted = found.function, true
	}
	return err
}

// checkLastCall deals with a call that no reading has preceded, so that the settings of the work before it are not known.
func (s *sharing) checkLastCall(ctx context.Context) *Error {
	function := s.lastCall
	if s.lastCall = ""; function == "" || !s.hasHandedOver {
		return nil
	}
	if err := s.pool.readCatalog(ctx, s.lease); err != nil || !s.pool.server.isSetter(function) {
		return s.unread(ctx, err)
	} else if s.isContested {
		return s.refusal("%.200s has changed a setting after earlier work", function)
	}
	s.worked, s.worker, s.isUnread = nil, 0, false
	return nil
}

// learnVariables completes earlier readings with the variables that were not known then, and so have not been set since.
func (s *sharing) learnVariables(ctx context.Context) *Error {
	known := s.pool.server.add()
	fresh := known[s.variables:]
	if s.variables = len(known); len(fresh) == 0 {
		return nil
	}
	s.isDue, s.checkouts = true, nil
	maps.DeleteFunc(s.checked, func(one *seat, _ changes) bool { return s.hasOrigin(one) })
	var now settings
	for _, reading := range append([]settings{s.worked}, s.ended...) {
		for _, name := range fresh {
			if _, isRead := reading[name]; isRead || reading == nil {
				continue
			}
			if now == nil {
				var err *Error
				if now, err = s.read(ctx); err != nil {
					return err
				}
			}
			reading[name] = now[name]
		}
	}
	return nil
}

// handOver gives a seat the turn. The handle counts as another connection if the hooks may tell its contexts apart.
func (s *sharing) handOver(own *seat, taken context.Context) {
	isOther := own != s.current
	if own == s.handle {
		if !s.pool.areAlike(own.taken, taken) {
			isOther = true
			delete(s.checked, own)
		}
		own.taken = s.pool.hookKeys.frozen(taken)
	}
	if s.current == nil {
		s.first = s.last
	} else if isOther {
		s.endTurn()
	}
	s.current, s.seatedAt, s.isDue = own, s.last, s.isDue || isOther
}

func (s *sharing) endTurn() {
	s.hasUnreadEnd = s.hasUnreadEnd || s.current.hasUncommitted
	s.turn, s.hasHandedOver, s.isDue = s.tick(), true, true
}

// end follows the end of an outermost Tx. MySQL's rollback undoes no setting.
func (s *sharing) end(own *seat, keep bool, since int) {
	own.end(keep || s.pool.isMySQL, since)
	if own.hasUncommitted = own.hasUncommitted && keep; own == s.current {
		s.endTurn()
	}
	own.hasUncommitted = false
}

// leavesWork follows work, which outside a Tx would commit at once.
func (s *sharing) leavesWork(own *seat) {
	own.hasUncommitted, s.hasUnreadEnd = s.isInTx, s.hasUnreadEnd || !s.isInTx
}

func (s *sharing) set(ctx context.Context, own *seat, found scanned) *Error {
	if found.work == workBefore {
		// What has followed the same statement in an earlier turn is no reason to refuse it, as it may be set up next.
		until := s.tick()
		for _, c := range s.inForce {
			if c.key == found.text {
				until = min(until, c.time)
			}
		}
		if err := s.checkOwn(ctx, own, until); err != nil {
			return err
		}
	}
	made := own.record(found, s.tick())
	if slices.ContainsFunc(made, func(c *change) bool { return !s.isRepeat(c) }) {
		if err := s.note(ctx); err != nil {
			return err
		}
		s.isContested = s.isContested || s.hasEarlierWork()
	}
	if s.putInForce(made); found.work != noWork {
		s.leavesWork(own)
	}
	if found.work == workAfter {
		return s.checkOwn(ctx, own, s.tick())
	}
	return nil
}

func (s *sharing) isRepeat(c *change) bool {
	if s.inForce.key(c.name) != c.key {
		return false
	}
	for _, one := range s.inForce {
		if one.time > s.inForce[c.name].time && one.key != c.key && (c.isOpaque() || one.isOpaque()) {
			return false
		}
	}
	return true
}

func (s *sharing) putInForce(made []*change) {
	for _, c := range made {
		s.free[c.name] = c.seat == s.handle && (s.free[c.name] || s.inForce[c.name] == nil)
		c.covered, s.inForce[c.name] = s.inForce[c.name], c
	}
	s.isDue = true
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
		if now, err := s.read(ctx); err != nil {
			return err
		} else if err := s.compare(s.worked, now, "earlier work had", s.isFree); err != nil {
			return err
		}
	} else if !s.isUnread {
		clear(s.checked)
	}
	s.isUnread = true
	if s.leavesWork(own); !s.isDue {
		return nil
	}
	err := s.checkOwn(ctx, own, s.tick())
	s.checked[own], s.isDue = s.wanted(own), false
	return err
}

func (s *sharing) isSetter(name string) bool {
	return !isCall(name) || s.pool.server.isSetter(strings.TrimSuffix(name, callSuffix))
}

// checkOwn refuses work if the session has something from before until that the seat would not have by itself.
func (s *sharing) checkOwn(ctx context.Context, own *seat, until int) *Error {
	var checked changes
	if s.isUnread {
		checked = s.checked[own]
	}
	if slices.ContainsFunc(s.doubtful(own, checked, until), isCall) {
		if err := s.pool.readCatalog(ctx, s.lease); err != nil {
			return s.unread(ctx, err)
		}
	}
	// Only the catalog has told which calls set anything, and which of them last.
	doubtful := slices.DeleteFunc(s.doubtful(own, checked, until), func(name string) bool { return !s.isSetter(name) })
	isNew, wanted := checked == nil && s.hasOrigin(own), s.wanted(own)
	if len(doubtful) == 0 && !isNew {
		return nil
	}
	now, err := s.read(ctx)
	if err != nil {
		return err
	}
	hasForeign := func(test func(*change) bool) bool {
		return slices.ContainsFunc(doubtful, func(name string) bool { return s.inForce[name] != nil && test(s.inForce[name]) })
	}
	for _, name := range slices.Sorted(maps.Keys(wanted)) {
		c := wanted[name]
		isCovered := hasForeign(func(one *change) bool { return one.time > c.time && (c.isOpaque() || one.isOpaque()) })
		if !slices.Contains(doubtful, name) && (!isCovered || checked.key(name) == c.key || !s.isSetter(name)) {
			continue
		} else if c.isOpaque() {
			return s.refusal("a setting has changed, but its connection has run %.400s", c.text)
		}
		return s.refusal("%s is %s, but its connection has run %.400s", name, now.shown(name), c.text)
	}
	isAll := isNew || hasForeign((*change).isOpaque)
	isExcused := func(name string) bool { return wanted[name] != nil || !isAll && !slices.Contains(doubtful, name) }
	chosen := slices.DeleteFunc(s.chosen, isExcused)
	if !s.hasOrigin(own) && len(chosen) == 0 && !hasForeign(func(one *change) bool { return !one.isOpaque() }) {
		return nil
	}
	origin, cause := s.ask(ctx, own)
	switch {
	case cause == nil:
		return s.compare(origin, now, "its connection has", isExcused)
	case ctx.Err() != nil:
		return swallowed(s.name, ctx.Err())
	case len(doubtful) == 0:
		return otherSettings(s.name, fmt.Sprintf("the pool's hooks may give another context other settings, and cannot be asked (%v)", cause), cureForHooks)
	case len(chosen) == 0:
		chosen = doubtful
	}
	return s.refusal("%s is %s from earlier work, but its connection has not set it", slices.Min(chosen), now.shown(slices.Min(chosen)))
}

func (s *sharing) doubtful(own *seat, checked changes, until int) (names []string) {
	wanted, all := s.wanted(own), maps.Clone(s.inForce)
	maps.Copy(all, wanted)
	for name := range all {
		isExcused := s.inForce[name] != nil && s.inForce[name].time >= until || checked != nil && checked.key(name) == wanted.key(name)
		if s.inForce.key(name) != wanted.key(name) && !isExcused {
			names = append(names, name)
		}
	}
	return names
}

func (s *sharing) isFree(name string) bool {
	return s.free[name]
}

func (s *sharing) compare(right, now settings, whose string, isExcused func(string) bool) *Error {
	if names := slices.DeleteFunc(now.difference(right), isExcused); len(names) > 0 {
		return s.refusal("%s is %s, but %s %s", names[0], now.shown(names[0]), whose, right.shown(names[0]))
	}
	return nil
}

// follow learns of a SAVEPOINT, a RELEASE or a ROLLBACK to one. own is nil for that of a child.
func (s *sharing) follow(word, name string, own *seat) {
	if word == "SAVEPOINT" {
		s.savepoints = append(s.savepoints, savepoint{name, s.tick(), s.taken})
		return
	}
	for at, one := range slices.Backward(s.savepoints) {
		if one.name == name {
			if s.savepoints = s.savepoints[:at]; word == "ROLLBACK" {
				s.undo(one, own)
				s.savepoints = append(s.savepoints, one)
			}
			return
		}
	}
}

// undo follows a rollback to a savepoint. Other seats than own still want their changes, unless a child was aborted.
func (s *sharing) undo(to savepoint, own *seat) {
	if !s.pool.isMySQL {
		s.taken = to.taken
		s.takeBack(to.time, own)
	}
}

// failed says that the last statement has failed, and so has set nothing.
func (s *sharing) failed() {
	s.takeBack(s.last, nil)
}

func (s *sharing) takeBack(time int, own *seat) {
	for name, last := range s.inForce {
		c := last
		for ; c != nil && c.time > time; c = c.covered {
			c.isDropped, s.isDue, s.isHookUndone = c.isDropped || own == nil || c.seat == own, true, s.isHookUndone || c.seat == s.hooks
		}
		if s.inForce[name] = c; c == nil {
			delete(s.inForce, name)
		}
		setters, isFresh := s.pool.server.catalog()
		if c != last && (last.seat == s.hooks || s.inForce.key(name) != last.key) && (!isCall(name) || !isFresh || len(setters) > 0 || s.isSetter(name)) {
			s.isUnread, s.hasUnreadEnd = false, s.hasUnreadEnd && last.isUnnoted
			clear(s.checked)
		}
	}
}

// beforeCommit refuses the commit if it would give deferred triggers other settings than their own connection's commit.
func (s *sharing) beforeCommit(ctx context.Context) *Error {
	if s.settleGuest(); len(s.ended) == 0 && (!s.isContested || s.lastCall == "") || !s.canAsk() {
		return nil
	}
	if err := s.checkLastCall(ctx); err != nil || len(s.ended) == 0 {
		return err
	}
	now, err := s.read(ctx)
	if err != nil {
		return err
	}
	for _, one := range s.ended {
		if refusal := s.compare(one, now, "the deferred triggers of earlier work need", s.isFree); refusal != nil {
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
		for c != nil && c.seat != s.hooks && !c.isLasting() {
			c = c.covered
		}
		if c != nil && c.seat != s.handle && (hasFailed || c.isDropped || c.seat.holder != nil && !c.seat.holder.isLeft.Load()) {
			return true
		}
	}
	return s.isHookUndone
}
