package covenant

import (
	"cmp"
	"context"
	"database/sql"
	"slices"
	"strconv"
	"strings"

	"covenant.example/covenant.git/participant/go/internal/sqltext"
)

const readOnlySavepoint = "covenant_read_only"

// An innerTx stands for a transaction that the application or its ORM began inside one of ours. It is a savepoint in one branch.
//
// Goroutines may have several open at once, but a savepoint covers all that follows it on the connection. So an innerTx that was
// followed by other work can commit, but its rollback fails its scope. A rollback also fails the scope if the application has
// meanwhile changed another database or added an event, because that half of the work would stay.
type innerTx struct {
	scope *scope
	// parent is the innerTx on which this one began, as pgx allows, or nil.
	parent    *innerTx
	holder    *holder
	database  string
	savepoint string
	// isReadOnly is also set below a read-only parent.
	isReadOnly bool
	// since is the time of its begin, by the clock of the branch's sharing.
	since int

	// The branch's connLock guards the rest. coversOthers says that a statement outside this Tx has followed its savepoint.
	hasStatements, hasWritten, coversOthers bool
	// changesBefore is the value of transaction.changes when this Tx began.
	changesBefore int64
}

var isolationLevels = map[sql.IsolationLevel]string{
	sql.LevelReadUncommitted: "READ UNCOMMITTED",
	sql.LevelReadCommitted:   "READ COMMITTED",
	sql.LevelRepeatableRead:  "REPEATABLE READ",
	sql.LevelSnapshot:        "REPEATABLE READ",
	sql.LevelSerializable:    "SERIALIZABLE",
}

// byStrictness has the names of isolationLevels, the weakest first.
var byStrictness = []string{"READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"}

// begin sets the savepoint of a new innerTx. The isolation level is in upper case, or "" for any.
func (o origin) begin(ctx context.Context, in *scope, isolation string, isReadOnly bool) (*innerTx, error) {
	t := in.transaction
	if isolation != "" && !slices.Contains(byStrictness, isolation) {
		return nil, t.fail(newError(ErrMisuse, "BAD_ARGUMENT", "the isolation level is %.50q; give one of %q", isolation, byStrictness))
	}
	s, err := in.statement(ctx, o.database, use{isolation: isolation, taken: o.holder.taken})
	if err != nil {
		return nil, err
	}
	defer s.leave()
	b := s.branch
	if err := b.session.failure(); err != nil {
		return nil, err.of(t.id)
	}
	b.innerCount++
	isReadOnly = isReadOnly || o.inner != nil && o.inner.isReadOnly
	inner := &innerTx{scope: in, parent: o.inner, holder: o.holder, database: o.database, savepoint: "covenant_tx_" + strconv.Itoa(b.innerCount), isReadOnly: isReadOnly, changesBefore: t.changes.Load()}
	if err := cmp.Or(b.requireIsolation(s.ctx, isolation), b.savepoint(s.ctx, inner.savepoint)); err != nil {
		return nil, t.fail(b.stepFailed(err))
	}
	inner.since = b.sharing.tick()
	b.noteStatement(o.inner, false)
	b.inners = append(b.inners, inner)
	t.mu.Lock()
	defer t.mu.Unlock()
	in.openInners++
	return inner, nil
}

func (b *branch) requireIsolation(ctx context.Context, wanted string) *Error {
	if wanted == "" {
		return nil
	}
	level, err := b.isolationLevel(ctx)
	if err == nil && slices.Index(byStrictness, level) < slices.Index(byStrictness, wanted) {
		return newError(ErrMisuse, "ISOLATION", "Begin asked for %s, but the transaction runs at %s in %s already; make it the first use of that database, or set the level for the pool's connections", wanted, level, b.name)
	}
	return err
}

// noteStatement tells every open innerTx of a statement of the application. on is nil if the statement ran on none of them.
func (b *branch) noteStatement(on *innerTx, mayWrite bool) {
	if on == nil && mayWrite {
		b.transaction.changes.Add(1)
	}
	for _, open := range b.inners {
		isOwn := false
		for above := on; above != nil; above = above.parent {
			isOwn = isOwn || above == open
		}
		open.hasStatements, open.coversOthers = open.hasStatements || isOwn, open.coversOthers || !isOwn
		open.hasWritten = open.hasWritten || isOwn && mayWrite
	}
}

// scopeFor returns the scope of a statement on this Tx: the one that its context names, else the deeper child that its goroutine
// runs, else the one in which the Tx began. It refuses a context from another transaction or from [Outside].
func (i *innerTx) scopeFor(ctx context.Context, named *scope) (*scope, *Error) {
	t := i.scope.transaction
	if isOutside(ctx) || named != nil && named.transaction != t {
		return cmp.Or(named, i.scope), newError(ErrMisuse, "OTHER_TRANSACTION", "a statement in %s was not sent, because its Tx and its context belong to different transactions; run it on the handle instead", i.database)
	}
	if running, _, _ := blockOfGoroutine(); named == nil && running != nil && running.transaction == t && running.depth > i.scope.depth {
		return running, nil
	}
	return cmp.Or(named, i.scope), nil
}

// admit refuses a statement on an innerTx whose savepoint is gone, and an evident write on a read-only one in MySQL,
// which cannot become read-only inside a transaction.
func (i *innerTx) admit(b *branch, query string) *Error {
	for ; i != nil; i = i.parent {
		if !slices.Contains(b.inners, i) {
			return newError(ErrMisuse, "ENDED", "a statement in %s used a Tx that has ended, and was not sent; use a Tx only until its Commit, and inside the block that began it", b.name)
		}
		if i.isReadOnly && b.pool.isMySQL && sqltext.SurelyWrites(query) {
			return newError(ErrMisuse, "READ_ONLY", "a write in %s used a read-only Tx, and was not sent; begin it without that option", b.name)
		}
	}
	return nil
}

// forbidWrites has PostgreSQL refuse any write of the next statement, if that is on a read-only innerTx. The mode is set for each
// statement, because others may write on the same connection in between. The release of its savepoint ends it.
func (s *statement) forbidWrites(i *innerTx, text string) *Error {
	p, isPostgres := s.branch.session.(*postgresSession)
	// That release would also end a savepoint that the statement sets.
	if i == nil || !i.isReadOnly || !isPostgres || p.failure() != nil || sqltext.IsAboutSavepoint(strings.TrimRight(text, "; \n")) {
		return nil
	}
	s.isReadOnly = true
	_, err := p.run(s.ctx, pgSQL("SAVEPOINT "+readOnlySavepoint), pgSQL("SET TRANSACTION READ ONLY"))
	return p.explainOwn(err)
}

// allowWrites follows the statement. After a failed one, the rollback to any older savepoint ends the mode.
func (s *statement) allowWrites() *Error {
	b := s.branch
	if !s.isReadOnly || b.session.failure() != nil {
		return nil
	}
	return b.session.endSavepoint(b.transaction.ctx, readOnlySavepoint, false)
}

func (i *innerTx) commit() error {
	return i.end(false).orNil()
}

// rollBack returns no error, because the work is undone either now or with the whole transaction. GORM would also put such an
// error in place of the one that caused the rollback.
func (i *innerTx) rollBack() {
	_ = i.end(true) // end has recorded the failure.
}

func (i *innerTx) end(undo bool) *Error {
	t := i.scope.transaction
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		i.scope.openInners--
	}()
	s, err := i.scope.statement(context.Background(), i.database, use{taken: i.holder.taken})
	if err != nil {
		return err
	}
	defer s.leave()
	b := s.branch
	if err := i.admit(b, ""); err != nil {
		return err.of(t.id)
	}
	b.inners = slices.DeleteFunc(b.inners, func(open *innerTx) bool { return open == i })
	failed := b.session.failure()
	undo = undo || failed != nil
	own := b.sharing.seat(i.holder, true)
	if i.parent == nil {
		defer b.sharing.end(own, !undo, i.since)
	}
	if !i.coversOthers {
		if err := b.endSavepoint(s.ctx, i.savepoint, undo, own); err != nil {
			return t.fail(b.stepFailed(err))
		}
	}
	switch {
	case !undo && i.hasWritten && i.parent == nil:
		t.changes.Add(1)
	case undo && (i.hasStatements && i.coversOthers || i.hasWritten && t.changes.Load() != i.changesBefore):
		// A conflict is kept as the cause, because Run repeats the block after a conflict.
		if failed == nil || !failed.isConflict() {
			failed = newError(ErrAborted, "INTERLEAVED", "a Tx in %s was rolled back, which cannot undo the work that ran beside it; return the error, or put all of that work into Nested", b.name)
		}
		i.scope.fail(failed)
	}
	if failed != nil {
		return failed.of(t.id)
	}
	return nil
}
