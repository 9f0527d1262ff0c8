package covenant

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"covenant.example/covenant.git/participant/go/internal/sqltext"
)

const (
	// A transaction may spend at most 1/guessShare of its remaining time on directory.guess.
	guessShare = 4
	// busyWait is how long becoming global waits for a running statement, which may itself be waiting for the caller.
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

// told is the level of a branch's announcement, which gives its session the open flag, the timeouts and, in a global transaction,
// the id by which the agent recognises the session.
type told int

const (
	toldNothing told = iota
	toldOpenFlag
	toldTimeouts
	toldGlobal
)

// due is the level of announcement that the branch needs now.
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

// startClock requires mu. It is called before each use of a database or a service, and only the first call has an effect.
func (t *transaction) startClock() {
	if t.begun.IsZero() {
		if t.begun = time.Now(); t.timeout > 0 {
			t.endAt(t.begun.Add(t.timeout))
		}
	}
}

// endAt sets the deadline, at which the transaction's context ends. Callers never pass a later time than they did before.
func (t *transaction) endAt(until time.Time) {
	t.until.Store(&until)
	timer := time.AfterFunc(time.Until(until), func() { t.cancel(context.DeadlineExceeded) })
	context.AfterFunc(t.ctx, func() { timer.Stop() })
}

func (t *transaction) globalTimeout() time.Duration {
	return min(cmp.Or(t.timeout, DefaultTimeout), MaxTimeout)
}

// stampWith requires widening. It sets the log and the times only once, because the id of an open branch may contain them.
func (t *transaction) stampWith(found entry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.log == "" {
		t.log, t.created = found.log, found.msAt(t.begun)
		t.deadline = t.created + t.globalTimeout().Milliseconds()
	}
}

// stampEarly sets the stamp before the transaction is global. MySQL and MariaDB need a branch's id at its begin, when nobody
// knows yet whether it will be prepared.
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

// becomeGlobal gives the transaction its stamp and deadline, and announces the open branches. It must precede the use of a
// service, an operation or an event.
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

// becomeGlobalWhile is becomeGlobal for the use of a second database. step opens that branch and takes no lock there, so it runs
// concurrently with the announcements of the others.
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

// widen makes the transaction global, and returns the branches that may need an announcement. It returns none if the transaction
// was global already.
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

// letStatementEnd waits up to busyWait for the branch's running statement. That statement may be waiting for a lock unannounced,
// so no agent would see a deadlock if the transaction took locks elsewhere meanwhile.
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

// announceIfFree announces the branch unless a statement holds its connection. That statement then does so when it ends.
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

// expect requires connLock. It records what kind of statement comes next. next is empty for a savepoint of the library.
func (b *branch) expect(next string) {
	b.isUnread = next == unreadable
	b.isExposed = b.isExposed || b.isUnread
	if !b.hasQuery && next != "" {
		b.hasQuery, b.hasWork = sqltext.IsQuery(next), b.hasWork || !sqltext.IsAboutSavepoint(next)
	}
}

// announce requires connLock. It brings the session to the level that is due, and sends nothing if the session is there already.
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

// afterStatement makes or repeats an announcement that is due after a statement that has left the connection usable.
func (b *branch) afterStatement(ctx context.Context, query string) *Error {
	if b.told == toldGlobal && !b.isAnnouncedLate {
		return nil
	}
	if b.hasSavepoints = b.hasSavepoints || sqltext.Mentions(query, "savepoint"); b.isAnnouncedLate && sqltext.Mentions(query, "rollback") {
		return b.afterRollbackTo(ctx)
	}
	return b.announce(ctx)
}
