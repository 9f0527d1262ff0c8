package covenant

import (
	"context"
	"errors"
	"sync"
	"time"
)

// maxOpenTries is how many connections a branch tries, because a pool hands out dead ones after a restart of its server.
const maxOpenTries = 3

// A session runs the library's statements for one kind of database, on a branch's connection.
type session interface {
	open(ctx context.Context, l limits) *Error
	// announce applies the limits to an open branch. If isDone is false, nothing was sent and the caller must try again later.
	announce(ctx context.Context, l limits) (isDone bool, err *Error)
	// claim inserts the key, or returns the id of the transaction that used it. In PostgreSQL, open has sent the insert already.
	claim(ctx context.Context, key string) (earlier string, err *Error)
	// isolation is the level that the session gives its transactions, as byStrictness spells it.
	isolation(ctx context.Context) (string, *Error)
	// failure is nil unless a failed statement of the application keeps the branch from committing.
	failure() *Error
	savepoint(ctx context.Context, name string) *Error
	// endSavepoint releases a savepoint. With undo it first rolls back to it, which also undoes a failure.
	endSavepoint(ctx context.Context, name string, undo bool) *Error
	// prepare prepares the branch with its proof, a row by which the agent can later tell that the branch has committed. Unless
	// always is set, a branch that only read may stay unprepared. In a root it then stays open, with isReader set.
	prepare(ctx context.Context, always bool) *Error
	// commitAlone commits in one phase, without the coordinator.
	commitAlone(ctx context.Context) *Error
	// restore rolls back what is open, and restores the settings. If it fails, the connection must be closed.
	restore(ctx context.Context) error
	// rollBackPrepared works on any connection to the database. A branch that does not exist is no error.
	rollBackPrepared(ctx context.Context) error

	// admit refuses an application's statement that the transaction cannot cover, if the server would not.
	admit(ctx context.Context, query string) *Error
	// saw follows each statement of the application. failed is nil or the server's error. An error from saw fails the
	// transaction.
	saw(query string, failed error) *Error
	isServerError(err error) bool
}

// A branch is one database transaction on one borrowed connection.
type branch struct {
	transaction *transaction
	name        string
	pool        Pool
	// connLock has one element while somebody uses the connection: a statement until its rows are closed, or the clean-up.
	connLock chan struct{}

	// These belong to the holder of connLock, and to the commit once the transaction is sealed.
	number string
	// identity is the coordinator's id of the database, which the connection's database must match. identify sets it.
	identity string
	// attestation is empty, or lets the agent vote without querying the prepared branch.
	attestation string
	// ticket names the transaction in PostgreSQL, so that another connection can ask whether its one-phase commit took effect.
	ticket  string
	lease   lease
	session session
	// level is the isolation level that the application asked for at the first use, if it did.
	level                   string
	hasWritten, isReader    bool
	mayBePrepared, isBroken bool
	// isCounted says that transaction.writers includes this branch.
	isCounted bool
	// hasWork says that more than savepoints has run or is about to, and hasQuery that one such statement takes the snapshot.
	hasWork, hasQuery bool
	// isExposed says that the application could end PostgreSQL's transaction in a way that no statement's text shows.
	isExposed bool
	// isUnread says that the library does not know the current statement's real text, and isCached that pgx may prepare it.
	isUnread, isCached bool
	told               told
	// isAnnouncedLate says that a savepoint is older than the announcement, so that a rollback to it may undo the announcement.
	hasSavepoints, isAnnouncedLate bool
	// inners are the open innerTx, oldest first. innerCount numbers their savepoints, and never falls.
	inners     []*innerTx
	innerCount int
	sharing    sharing

	// lastError is the driver's error of the application's last failed statement. The transaction's mu guards it.
	lastError error

	// mu is held during each call of the driver for the application, because any goroutine may close open rows.
	mu sync.Mutex
	// idleSince is set while open rows wait for the application.
	idleSince time.Time
}

// id requires that the transaction has its stamp.
func (b *branch) id() xaID {
	return b.transaction.branch(b.name, b.number)
}

func (b *branch) borrow(ctx context.Context) (err error) {
	if b.lease, err = b.pool.borrow(ctx); err != nil {
		return err
	}
	b.isBroken = false
	switch {
	case b.pool.hasDriver("sqlite"):
		b.session = &sqliteSession{branch: b}
	case b.pool.isMySQL:
		b.session = &mysqlSession{branch: b}
	default:
		b.session = &postgresSession{branch: b}
	}
	return nil
}

// identify sets the identity of the branch's database once the transaction is global. It may ask the coordinator.
func (b *branch) identify(ctx context.Context) *Error {
	t := b.transaction
	if b.identity != "" || t.isTest || !t.isGlobal.Load() {
		return nil
	}
	found, err := t.covenant.directory.lookUpIn(ctx, b.name, t.log)
	b.identity = found.identity
	return err
}

// open begins the branch, with a savepoint for each of the children that are open.
func (b *branch) open(ctx context.Context, children int, u use) *Error {
	t := b.transaction
	if err := b.identify(ctx); err != nil {
		return err
	}
	if b.pool.isMySQL && !t.isGlobal.Load() {
		t.stampEarly(ctx, b.name)
	}
	for tries := 1; ; tries++ {
		b.number = newNumber(t.child == "")
		if err := b.borrow(poolContext{ctx, u.taken, b.pool.hookKeys}); err != nil {
			// A server that is silent, and a pool that is used up, show only as a wait that ends with the deadline.
			if late := t.interruption(nil); !errors.Is(err, context.Canceled) || late != nil && late.Code == "DEADLINE_EXCEEDED" {
				b.report(noConnectionCode(err))
			}
			return noConnection(b.name, err)
		}
		b.told, b.sharing = b.due(), newSharing(b, u.taken)
		err := b.session.open(ctx, t.limits())
		for depth := 1; err == nil && depth <= children; depth++ {
			err = b.savepoint(ctx, savepointAt(depth))
		}
		if err == nil {
			return nil
		}
		b.isBroken = true
		b.giveBack(ctx)
		if err.Code != "DATABASE_UNREACHABLE" || tries == maxOpenTries || ctx.Err() != nil {
			return err
		}
	}
}

// countIfWriter counts a branch that has written, and fails if the writers are more than a commit can list. MySQL does not say
// whether a branch has written, so there inMySQL decides.
func (b *branch) countIfWriter(inMySQL bool) *Error {
	t := b.transaction
	if b.isCounted || t.isTest || !b.hasWritten && (!b.pool.isMySQL || !inMySQL) {
		return nil
	}
	if b.isCounted = true; t.writers.Add(1) <= maxWrittenDatabases {
		return nil
	}
	return newError(ErrMisuse, "TOO_LARGE", "the transaction writes to more than %d databases; split the work into smaller transactions", maxWrittenDatabases)
}

func (b *branch) isolationLevel(ctx context.Context) (string, *Error) {
	if b.level != "" {
		return b.level, nil
	}
	return b.session.isolation(ctx)
}

func (b *branch) savepoint(ctx context.Context, name string) *Error {
	b.hasSavepoints = true
	b.sharing.follow("SAVEPOINT", name, nil)
	return b.session.savepoint(ctx, name)
}

// endSavepoint ends the savepoint of a seat's Tx, or with a nil seat that of a child.
func (b *branch) endSavepoint(ctx context.Context, name string, undo bool, own *seat) *Error {
	defer b.sharing.follow("RELEASE", name, own)
	if err := b.session.endSavepoint(ctx, name, undo); err != nil || !undo {
		return err
	}
	b.sharing.follow("ROLLBACK", name, own)
	return b.afterRollbackTo(ctx)
}

// giveBack rolls back what is open and not prepared, and returns or closes the connection.
func (b *branch) giveBack(ctx context.Context) {
	if b.session != nil {
		hasFailed := b.transaction.ctx.Err() != nil && !b.transaction.hasCommitted
		b.lease.giveBack(ctx, !b.isBroken && b.session.restore(ctx) == nil && !b.sharing.isSpoiled(hasFailed))
		b.lease, b.session, b.sharing = lease{}, nil, sharing{}
	}
}

// end gives the connection back, and with undo also rolls back a prepared branch. It never releases connLock. The transaction's
// context has ended, so a statement that holds the lock is about to release it.
func (b *branch) end(ctx context.Context, undo bool) {
	b.connLock <- struct{}{}
	t := b.transaction
	if b.isReader && t.hasCommitted {
		if err := b.session.commitAlone(ctx); err != nil {
			t.covenant.log.Warn("covenant: a branch that only read did not commit, so its notifications may be lost", "transaction_id", t.id, "database", b.name, "error", err)
		}
	}
	b.giveBack(ctx)
	if !undo || !b.mayBePrepared {
		return
	}
	err := b.borrow(ctx)
	if err != nil {
		err = noConnection(b.name, err)
	} else {
		err = b.session.rollBackPrepared(ctx)
		b.isBroken = b.isBroken || err != nil
		b.giveBack(ctx)
	}
	if err != nil {
		t.covenant.log.Warn("covenant: a branch is left to its agent", "xa_id", b.id().String(), "database", b.name, "error", err)
	}
}

// endAll ends branches concurrently. It returns when ctx ends, even if a driver ignores its context.
func endAll(ctx context.Context, branches []*branch, undo bool) {
	done := make(chan struct{}, len(branches))
	for _, b := range branches {
		go func() {
			b.end(ctx, undo)
			done <- struct{}{}
		}()
	}
	for range branches {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
}
