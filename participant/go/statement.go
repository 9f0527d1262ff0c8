package covenant

import (
	"cmp"
	"context"
	"database/sql/driver"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/go-sql-driver/mysql"

	"covenant.example/covenant.git/participant/go/internal/sqltext"
)

// openRowsWait is how long a statement waits for open rows that nobody reads. Its own goroutine has probably left them open.
const openRowsWait = 2 * time.Second

var errPanicked = errors.New("it panicked")

// A statement holds connLock on a branch's connection, from its start until its rows are closed.
type statement struct {
	scope  *scope
	branch *branch
	query  string
	found  scanned
	// isReadOnly says that the server refuses its writes.
	isReadOnly bool
	// ctx ends with the application's context, and with the transaction's.
	ctx    context.Context
	cancel func()

	// These are guarded by the branch's mu.
	closeRows func() error
	hasEnded  bool
	err       error
}

// start begins one of the application's statements, or a batch, in the scope that route has given.
func (o origin) start(ctx context.Context, in *scope, how traits, queries ...string) (*statement, error) {
	text := strings.Join(queries, "\n;")
	next := cmp.Or(text, "COPY")
	if !o.pool().isMySQL && (how.isOpaque || slices.ContainsFunc(queries, sqltext.IsHardToRead)) {
		next = unreadable
	}
	taken := ctx
	if o.holder != nil {
		taken = o.holder.taken
	}
	s, err := in.statement(ctx, o.database, use{next: next, taken: taken})
	if err != nil {
		return nil, err
	}
	b := s.branch
	err = o.inner.admit(b, "")
	for _, query := range queries {
		err = cmp.Or(err, o.inner.admit(b, query), b.session.admit(s.ctx, query))
	}
	if err == nil {
		s.found = b.sharing.scan(queries, how)
		if err = b.sharing.before(s.ctx, o, taken, s.found); err == nil {
			err = s.forbidWrites(o.inner, text)
		}
		if err != nil {
			err = b.stepFailed(err)
		}
	}
	if err != nil {
		defer s.leave()
		return nil, in.transaction.fail(err)
	}
	s.query, b.isCached = text, how.isCached
	b.noteStatement(o.inner, !s.isReadOnly && (len(queries) != 1 || !sqltext.LooksLikeARead(s.query)))
	return s, nil
}

// A use says what a branch is wanted for. The first one decides how it is opened.
type use struct {
	isolation string
	// next is the text that the caller will send. It is empty if that is only a savepoint of the library.
	next string
	// taken is the context for the pool's hooks.
	taken context.Context
}

// statement takes the connLock of a database's branch, and opens the branch at its first use. After a success, the caller must
// call leave or end.
func (s *scope) statement(ctx context.Context, database string, u use) (*statement, *Error) {
	t, one := s.transaction, &statement{scope: s}
	var unsent *Error
	isAmongSeveral := false
	if err := s.locked(func() *Error {
		if t.innermost != s {
			return childIsOpen("a statement")
		}
		if s.parent != nil && ctx.Err() != nil {
			// A driver's error would not prove that nothing was sent, and would fail more than this child.
			unsent = t.childCancelled(ctx)
			s.failure = cmp.Or(s.failure, unsent)
			return nil
		}
		s.uses(database)
		t.startClock()
		at := slices.IndexFunc(t.branches, func(b *branch) bool { return b.name == database })
		if at < 0 {
			at = len(t.branches)
			t.branches = append(t.branches, &branch{transaction: t, name: database, pool: t.covenant.pools[database], connLock: make(chan struct{}, 1)})
		}
		one.branch, isAmongSeveral = t.branches[at], len(t.branches) > 1
		t.running++
		return nil
	}); err != nil || unsent != nil {
		return nil, cmp.Or(err, unsent)
	}
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(t.ctx, cancel)
	one.ctx, one.cancel = ctx, func() {
		stop()
		cancel()
		t.leave()
	}
	isLocked := false
	getReady := func() *Error {
		if err := one.branch.lockConn(ctx); err != nil {
			return t.fail(one.branch.stepFailed(err))
		}
		isLocked = true
		return one.makeReady(u)
	}
	var err *Error
	if isAmongSeveral {
		err = s.becomeGlobalWhile(one.branch, getReady)
	} else {
		err = getReady()
	}
	switch {
	case err == nil:
		return one, nil
	case isLocked:
		one.leave()
	default:
		one.cancel()
	}
	return nil, err
}

func (s *statement) makeReady(u use) *Error {
	b, t := s.branch, s.branch.transaction
	err := t.goesOn()
	if err != nil {
		return err
	}
	b.expect(u.next)
	if b.session == nil {
		b.level = u.isolation
		err = b.open(s.ctx, s.scope.depth, u)
	}
	if err == nil {
		err = b.announce(s.ctx)
	}
	if err != nil {
		return t.fail(b.stepFailed(err))
	}
	return nil
}

// lockConn takes connLock. It fails if ctx ends, or if the holder's open rows have not been read for openRowsWait.
func (b *branch) lockConn(ctx context.Context) *Error {
	select {
	case b.connLock <- struct{}{}:
		return nil
	default:
	}
	look := time.NewTicker(openRowsWait / 8)
	defer look.Stop()
	for {
		select {
		case b.connLock <- struct{}{}:
			return nil
		case <-ctx.Done():
			return swallowed(b.name, ctx.Err())
		case <-look.C:
		}
		if b.idleFor() > openRowsWait {
			return stillRunning()
		}
	}
}

// idleFor is 0 unless open rows are waiting for the application.
func (b *branch) idleFor() time.Duration {
	if !b.mu.TryLock() {
		return 0
	}
	defer b.mu.Unlock()
	if b.idleSince.IsZero() {
		return 0
	}
	return max(1, time.Since(b.idleSince))
}

func (s *statement) leave() {
	s.cancel()
	<-s.branch.connLock
}

// run calls the driver, unless the statement has ended. The statement ends if the call fails, panics, or says that it is done.
// The result is the statement's error.
func (s *statement) run(call func() (isDone bool, err error)) error {
	b := s.branch
	b.mu.Lock()
	defer b.mu.Unlock()
	if s.hasEnded {
		return s.err
	}
	err := errPanicked
	defer func() {
		if err == errPanicked {
			s.end(err)
		}
	}()
	isDone, err := call()
	if isDone || err != nil {
		s.end(err)
	} else {
		b.idleSince = time.Now()
	}
	return s.err
}

// keepOpen must be called inside run. It registers closeRows, which runs when the statement or its context ends.
func (s *statement) keepOpen(closeRows func() error) {
	s.closeRows = closeRows
	stop, cancel := context.AfterFunc(s.ctx, func() {
		_ = s.run(func() (bool, error) { return true, s.ctx.Err() }) // The rows report it.
	}), s.cancel
	s.cancel = func() {
		stop()
		cancel()
	}
}

func (s *statement) close() error {
	return s.run(func() (bool, error) { return true, nil })
}

// end requires the branch's mu. Every error of a statement passes here, whether or not the application looks at it.
func (s *statement) end(err error) {
	b, t := s.branch, s.branch.transaction
	s.hasEnded, b.idleSince = true, time.Time{}
	defer s.leave()
	if s.closeRows != nil {
		// Closing reads the rest of the answer, where the server's error may be.
		if late := s.closeRows(); late != nil && (err == nil || isAboutValues(err)) {
			err = late
		}
	}
	if s.err = err; isAboutValues(err) && !b.session.isServerError(err) {
		err = nil
	}
	if err != nil {
		t.mu.Lock()
		b.lastError = err
		t.mu.Unlock()
		b.sharing.failed()
		// A read-only Tx that refuses a write says nothing about the server.
		if code := troubleIn(err); !s.isReadOnly || code != "25006" {
			b.report(code)
		}
	}
	// lib/pq has the server cancel a statement whose context ends, and gives up the connection all the same.
	if err != nil && (!b.session.isServerError(err) || isCancelled(err) && s.ctx.Err() != nil) {
		// Nobody knows how much of the statement ran, so no savepoint can undo it.
		b.isBroken = true
		if s.ctx.Err() == nil {
			b.report(t.failureCode(unanswered(b.name, err)))
		}
		_ = t.fail(cmp.Or(t.interruption(err), unanswered(b.name, err))) // The application gets the driver's own error.
	} else if failure := cmp.Or(b.session.saw(s.query, err), t.deadlockBehind(err), b.countIfWriter(err == nil && sqltext.SurelyWrites(s.query))); failure != nil {
		if failure = t.fail(failure); weight(failure) >= weightOfDeadlock {
			s.err = failure
		}
	} else if failure := s.allowWrites(); failure != nil {
		_ = t.fail(b.stepFailed(failure)) // The next use of the transaction reports it.
	} else if failure := b.afterStatement(t.ctx, s.query); failure != nil {
		_ = t.fail(b.stepFailed(failure)) // The next use of the transaction reports it.
	}
}

// unanswered is for a statement that failed in the driver or on the way.
func unanswered(name string, cause error) *Error {
	failure := newError(ErrAborted, "STATEMENT_FAILED", "a statement in %s failed without an answer from the server (%v), so the transaction cannot go on", name, cause).from(cause)
	if isConnectionLost(cause) {
		failure.reason = "DATABASE_UNREACHABLE"
	}
	return failure
}

func isConnectionLost(err error) bool {
	_, isOfNetwork := errors.AsType[*net.OpError](err)
	return isOfNetwork || serverSaid(err) != nil && !isCancelled(err) ||
		slices.ContainsFunc([]error{driver.ErrBadConn, mysql.ErrInvalidConn, io.ErrUnexpectedEOF}, func(lost error) bool { return errors.Is(err, lost) })
}
