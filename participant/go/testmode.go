package covenant

import (
	"cmp"
	"context"
	"database/sql/driver"
	"errors"
	"slices"
	"sync"

	"covenant.example/covenant.git/participant/go/internal/testmode"
)

// noCoordinator stands in for an address that an application's tests leave out. No resolver knows that name.
const noCoordinator = "http://coordinator.invalid:7400"

// parked has the branches of called services in test mode, by the id of their root, which must run in this process.
// They stay open in place of being prepared.
var parked = struct {
	sync.Mutex
	branches map[string][]*branch
}{branches: map[string][]*branch{}}

func (t *transaction) beginInTest() {
	parked.Lock()
	defer parked.Unlock()
	parked.branches[t.id] = nil
}

func (t *transaction) claimInTest() (earlier string, _ *Error) {
	ctx, cancel := context.WithTimeout(t.ctx, cmp.Or(t.lockTimeout, DefaultLockTimeout))
	defer cancel()
	earlier, end, err := testmode.Claim(ctx, t.key, t.id)
	if t.endClaim = end; err != nil {
		return "", keyInUse(t.ctx.Err())
	}
	return earlier, nil
}

// park takes a called service's branches out of its transaction, and lists them in its work.
func (t *transaction) park() *Error {
	if err := firstFailure(t.branches); err != nil {
		return err
	}
	parked.Lock()
	defer parked.Unlock()
	if _, isOpen := parked.branches[t.id]; !isOpen {
		return newError(ErrSetup, "TEST_MODE", "in test mode, the caller's transaction must be open in the same process")
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, b := range t.branches {
		t.root.work.addBranches(b.name, b.number)
	}
	parked.branches[t.id], t.branches = append(parked.branches[t.id], t.branches...), nil
	return nil
}

// unpark removes and returns those parked branches of a transaction that listing names.
func unpark(id string, listing *work) (listed []*branch) {
	parked.Lock()
	defer parked.Unlock()
	if all, isOpen := parked.branches[id]; isOpen {
		parked.branches[id] = slices.DeleteFunc(all, func(b *branch) bool {
			isListed := slices.Contains(listing.numbers[b.name], b.number)
			if isListed {
				listed = append(listed, b)
			}
			return isListed
		})
	}
	return listed
}

func firstFailure(branches []*branch) (failure *Error) {
	for _, b := range branches {
		failure = cmp.Or(failure, b.session.failure())
	}
	return failure
}

func (t *transaction) commitInTest() *Error {
	t.mu.Lock()
	t.branches = append(t.branches, unpark(t.id, t.root.work)...)
	t.mu.Unlock()
	if err := cmp.Or(firstFailure(t.branches), t.lacksABranch()); err != nil {
		return err
	}
	ctx, cancel := t.graced()
	defer cancel()
	for i, b := range t.branches {
		if err := b.session.commitAlone(ctx); err != nil && i == 0 {
			return b.stepFailed(err)
		} else if err != nil {
			return newError(ErrHeuristic, "TEST_MODE", "%s has committed and %s has not, which only the test mode allows: %s", t.branches[0].name, b.name, err.Message)
		}
	}
	testmode.Record(testmode.Commit{Events: t.root.work.events, Operations: t.root.work.operations})
	return nil
}

// endInTest follows the end of a root's own branches. It rolls back those that are still parked, and ends the key's claim.
func (t *transaction) endInTest(ctx context.Context) {
	parked.Lock()
	left := parked.branches[t.id]
	delete(parked.branches, t.id)
	parked.Unlock()
	endAll(ctx, left, true)
	if t.endClaim != nil {
		t.endClaim(t.hasCommitted)
	}
}

// A sqliteSession runs an ordinary transaction in SQLite, for tests. There a failed statement undoes only itself.
type sqliteSession struct {
	*branch
	isOpen bool
}

func (s *sqliteSession) run(ctx context.Context, query string) *Error {
	if _, err := s.lease.sql.ExecContext(ctx, query); err != nil {
		return newError(ErrAborted, "DATABASE_ERROR", "%s: %v", s.name, err).from(err)
	}
	return nil
}

func (s *sqliteSession) open(ctx context.Context, _ limits) *Error {
	if !s.transaction.isTest {
		return s.needsTestMode()
	}
	s.isOpen = true
	return s.run(ctx, "BEGIN")
}

func (s *sqliteSession) needsTestMode() *Error {
	return newError(ErrSetup, "WRONG_DRIVER", "the pool for %s is one of SQLite, which works only in tests with the package covenanttest", s.name)
}

func (s *sqliteSession) savepoint(ctx context.Context, name string) *Error {
	return s.run(ctx, "SAVEPOINT "+name)
}

func (s *sqliteSession) endSavepoint(ctx context.Context, name string, undo bool) *Error {
	if undo {
		if err := s.run(ctx, "ROLLBACK TO SAVEPOINT "+name); err != nil {
			return err
		}
	}
	return s.run(ctx, "RELEASE SAVEPOINT "+name)
}

func (s *sqliteSession) commitAlone(ctx context.Context) *Error {
	err := s.run(ctx, "COMMIT")
	s.isOpen = err != nil
	return err
}

func (s *sqliteSession) restore(ctx context.Context) (err error) {
	if s.isOpen {
		_, err = s.lease.sql.ExecContext(ctx, "ROLLBACK")
	}
	return err
}

func (s *sqliteSession) admit(_ context.Context, query string) *Error {
	return refuseEnding(s.name, query, false)
}

func (*sqliteSession) isServerError(err error) bool {
	return err != errPanicked && !errors.Is(err, driver.ErrBadConn) && !errors.Is(err, context.Canceled) && !errors.Is(err, context.DeadlineExceeded)
}

func (*sqliteSession) announce(context.Context, limits) (bool, *Error)  { return true, nil }
func (*sqliteSession) isolation(context.Context) (string, *Error)       { return "SERIALIZABLE", nil }
func (*sqliteSession) failure() *Error                                  { return nil }
func (*sqliteSession) saw(string, error) *Error                         { return nil }
func (*sqliteSession) rollBackPrepared(context.Context) error           { return nil }
func (s *sqliteSession) claim(context.Context, string) (string, *Error) { return "", s.needsTestMode() }
func (s *sqliteSession) prepare(context.Context, bool) *Error           { return s.needsTestMode() }
