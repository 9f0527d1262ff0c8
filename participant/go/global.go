package covenant

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"
)

const (
	// guessShare divides the time that a transaction has left, and gives what it may spend on a guess.
	guessShare = 4
	// busyWait is how long becoming global waits for a statement that is running. That may be the one that called us.
	busyWait = 2 * time.Second
)

// noLog is in the id of a branch that began while the coordinator did not answer. Such a branch can only commit alone.
var noLog = strings.Repeat("0", 32)

// limits is what a branch tells its database. A duration of 0 leaves the database's own setting alone.
type limits struct {
	lock, left time.Duration
	// isAnnounced says that the agent must be able to tell which transaction the connection works for.
	isAnnounced bool
}

// told is how much a branch has told its database.
type told int

const (
	toldNothing told = iota
	toldOpenFlag
	toldTimeouts
	toldGlobal
)

func (b *branch) due() told {
	if t := b.transaction; t.isGlobal.Load() {
		return toldGlobal
	} else if t.timeout > 0 || t.lockTimeout > 0 {
		return toldTimeouts
	} else if b.isExposed {
		return toldOpenFlag
	}
	return toldNothing
}

func (t *transaction) limits() limits {
	l, isGlobal := limits{lock: t.lockTimeout}, t.isGlobal.Load()
	if isGlobal {
		l.lock, l.isAnnounced = cmp.Or(l.lock, DefaultLockTimeout), !t.isTest
	}
	if until := t.until.Load(); until != nil {
		l.left = max(1, time.Until(*until))
	}
	return l
}

// startClock requires mu. It comes before each use of a database or a service, and the first one counts.
func (t *transaction) startClock() {
	if t.begun.IsZero() {
		if t.begun = time.Now(); t.timeout > 0 {
			t.endAt(t.begun.Add(t.timeout))
		}
	}
}

// endAt sets the deadline. It never moves one that is set to a later time.
func (t *transaction) endAt(until time.Time) {
	t.until.Store(&until)
	timer := time.AfterFunc(time.Until(until), func() { t.cancel(context.DeadlineExceeded) })
	context.AfterFunc(t.ctx, func() { timer.Stop() })
}

func (t *transaction) globalTimeout() time.Duration {
	return min(cmp.Or(t.timeout, DefaultTimeout), MaxTimeout)
}

// stampWith requires widening. The first stamp stays, because the id of an open branch may contain it.
func (t *transaction) stampWith(found entry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.log == "" {
		t.log, t.created = found.log, found.msAt(t.begun)
		t.deadline = t.created + t.globalTimeout().Milliseconds()
	}
}

// stampEarly is for MySQL and MariaDB, which need the id of a branch before anybody knows whether it will be prepared.
func (t *transaction) stampEarly(ctx context.Context, database string) {
	t.widening.Lock()
	defer t.widening.Unlock()
	if t.log == "" && t.isTest {
		t.stampWith(withoutCoordinator())
	} else if t.log == "" {
		wait := guessTimeout
		// Most of the transaction's time must be left for its own work.
		for _, until := range []*time.Time{t.until.Load(), deadlineOf(ctx), deadlineOf(t.ctx)} {
			if until != nil {
				wait = min(wait, time.Until(*until)/guessShare)
			}
		}
		t.stampWith(t.covenant.directory.guess(ctx, database, wait))
	}
}

func deadlineOf(ctx context.Context) *time.Time {
	if until, ok := ctx.Deadline(); ok {
		return &until
	}
	return nil
}

// becomeGlobal comes before the use of a service, an operation or an event.
func (s *scope) becomeGlobal() *Error {
	open, err := s.widen()
	for _, b := range open {
		if err == nil {
			b.letStatementEnd()
			err = b.announceIfFree()
		}
	}
	return err
}

// becomeGlobalWhile comes before the use of a second database. The step that opens its branch takes no lock, so it shares a
// round trip with the announcements of the others.
func (s *scope) becomeGlobalWhile(opened *branch, step func() *Error) *Error {
	open, err := s.widen()
	if err != nil {
		return s.transaction.fail(err)
	}
	open = slices.DeleteFunc(open, func(b *branch) bool { return b == opened })
	announced := make(chan *Error, len(open))
	for _, b := range open {
		b.letStatementEnd()
		go func() { announced <- b.announceIfFree() }()
	}
	err = step()
	for range open {
		if failure := <-announced; failure != nil {
			err = cmp.Or(err, s.transaction.fail(failure))
		}
	}
	return err
}

// widen returns the branches that may need an announcement.
func (s *scope) widen() (open []*branch, _ *Error) {
	t := s.transaction
	if t.isGlobal.Load() {
		return nil, nil
	}
	t.widening.Lock()
	defer t.widening.Unlock()
	if t.isGlobal.Load() {
		return nil, nil
	}
	if err := s.locked(func() *Error {
		t.startClock()
		t.endAt(t.begun.Add(t.globalTimeout()))
		open = slices.Clone(t.branches)
		return t.interruption(nil)
	}); err != nil {
		return nil, err
	}
	if err := t.meetCoordinator(open); err != nil {
		return nil, t.fail(err)
	}
	t.isGlobal.Store(true)
	return open, nil
}

// letStatementEnd keeps the transaction from taking locks elsewhere while it may be in a wait that no agent can see.
func (b *branch) letStatementEnd() {
	if b.idleFor() > 0 {
		return
	}
	select {
	case b.connLock <- struct{}{}:
		<-b.connLock
	case <-b.transaction.ctx.Done():
	case <-time.After(busyWait):
	}
}

// announceIfFree leaves a busy branch to its statement, which announces it when it ends.
func (b *branch) announceIfFree() *Error {
	t := b.transaction
	t.widening.Lock()
	defer t.widening.Unlock()
	if err := t.goesOn(); err != nil {
		return err
	}
	select {
	case b.connLock <- struct{}{}:
		defer func() { <-b.connLock }()
		if err := b.announce(t.ctx); err != nil {
			return t.fail(b.stepFailed(err))
		}
	default:
	}
	return nil
}

// meetCoordinator makes sure that the coordinator knows the databases so far, and that the stamp names its log.
func (t *transaction) meetCoordinator(open []*branch) *Error {
	if t.isTest {
		t.stampWith(withoutCoordinator())
		return nil
	}
	names, known := []string{}, t.covenant.directory
	for _, b := range open {
		names = append(names, b.name)
	}
	if len(names) == 0 {
		names = append(names, t.covenant.anyDatabase())
	}
	for _, name := range names {
		found, err := known.lookUp(t.ctx, name)
		if err != nil {
			return err
		}
		if t.stampWith(found); t.log == noLog {
			late := newError(ErrAborted, "COORDINATOR_UNREACHABLE", "the coordinator did not answer when the transaction began, so nothing took effect; it answers now, so run it again")
			late.isWorthANewRun = true
			return late
		}
		if _, err := known.lookUpIn(t.ctx, name, t.log); err != nil {
			return err
		}
	}
	return nil
}

// unreadable stands for a statement in PostgreSQL whose real text the library does not know.
const unreadable = "?"

// expect requires connLock. It learns the next statement, which may be empty.
func (b *branch) expect(next string) {
	b.isUnread = next == unreadable
	b.isExposed = b.isExposed || b.isUnread
	if !b.hasQuery && next != "" {
		b.hasQuery, b.hasWork = isQuery(next), b.hasWork || !isAboutSavepoint(next)
	}
}

// announce requires connLock. It does nothing unless the branch has yet to tell its database something.
func (b *branch) announce(ctx context.Context) *Error {
	due := b.due()
	if b.session == nil || b.isBroken || b.told == due {
		return nil
	}
	isDone, err := b.session.announce(ctx, b.transaction.limits())
	if isDone {
		b.told, b.isAnnouncedLate = due, b.hasSavepoints
	}
	return err
}

// afterRollbackTo repeats an announcement that a rollback to a savepoint may have undone.
func (b *branch) afterRollbackTo(ctx context.Context) *Error {
	if b.isAnnouncedLate {
		b.told = toldNothing
	}
	return b.announce(ctx)
}

// afterStatement follows a statement of the application that has left the connection usable.
func (b *branch) afterStatement(ctx context.Context, query string) *Error {
	if b.told == toldGlobal && !b.isAnnouncedLate {
		return nil
	}
	if b.hasSavepoints = b.hasSavepoints || mentions(query, "savepoint"); b.isAnnouncedLate && mentions(query, "rollback") {
		return b.afterRollbackTo(ctx)
	}
	return b.announce(ctx)
}
