package covenant

import (
	"cmp"
	"context"
	"slices"
	"strconv"
)

// MaxDepth is how deep calls of [Nested] may be nested in one service.
const MaxDepth = 16

// Nested calls block in a child of the transaction in ctx. If block returns an error or panics, the child's statements,
// operations, events and calls are undone, and the parent can go on. Otherwise they commit if, and only if, the parent does.
// Operators see the first 64 bytes of name, which may be empty.
//
// Work belongs to the child if it uses the context that block gets. While block runs, the parent's context may be used
// for calls, operations and events, but not for statements or for another child.
//
// The error is the block's own or an [*Error]. Some failures, such as a deadlock or a broken connection, end the whole
// transaction. Nested then returns that failure, and so does every later use of the transaction.
func Nested(ctx context.Context, name string, block func(ctx context.Context) error) error {
	parent, failure := scopeOfWork(ctx, "Nested")
	if failure != nil {
		return failure
	}
	child, failure := parent.begin(ctx, name)
	if failure != nil {
		return failure
	}
	hasReturned := false
	defer func() {
		if !hasReturned {
			_ = child.end(ctx, true) // The panic goes on, and the transaction remembers a failure.
		}
	}()
	err := enter(ctx, child, block)
	if hasReturned = true; err != nil {
		var own *Error
		if own, err = parent.transaction.explain(err); own != nil && own.Kind == ErrMisuse {
			_ = parent.transaction.fail(own) // child.end returns this failure.
		}
	}
	if failure := child.end(ctx, err != nil); failure != nil {
		return failure
	}
	return err
}

func savepointAt(depth int) string {
	return "covenant_" + strconv.Itoa(depth)
}

// childCancelled is nil unless the context of a child has ended.
func (t *transaction) childCancelled(ctx context.Context) *Error {
	if ctx.Err() == nil {
		return nil
	}
	return newError(ErrAborted, "CANCELLED", "the context of a nested transaction has ended: %v", context.Cause(ctx)).from(ctx.Err()).of(t.id)
}

func (s *scope) begin(ctx context.Context, name string) (*scope, *Error) {
	t := s.transaction
	if err := t.childCancelled(ctx); err != nil {
		return nil, cmp.Or(t.goesOn(), err)
	}
	child := newScope(t, s, name)
	if err := s.locked(func() *Error {
		switch {
		case t.innermost != s:
			return childIsOpen("another nested transaction")
		case t.running > 0:
			return stillRunning()
		case child.depth > MaxDepth:
			return newError(ErrMisuse, "TOO_DEEP", "transactions are nested %d deep; at most %d are possible in one service", child.depth, MaxDepth)
		case s.failure != nil:
			return s.failure
		}
		t.innermost = child
		t.running++
		return nil
	}); err != nil {
		return nil, err
	}
	defer t.leave()
	return child, t.onEachBranch(func(b *branch) *Error {
		if err := b.session.failure(); err != nil {
			return err
		}
		return b.savepoint(t.ctx, savepointAt(child.depth))
	})
}

// end commits or aborts a child. The result is the failure of the whole transaction, or else says why a commit became an abort.
// Its statements run with the transaction's context, because ctx may have ended.
func (s *scope) end(ctx context.Context, mustAbort bool) *Error {
	t := s.transaction
	var reason *Error
	if err := s.locked(func() *Error {
		if t.running > 0 {
			return stillRunning()
		}
		if !mustAbort {
			// database/sql refuses a statement whose context has ended without telling the library.
			reason = cmp.Or(s.failure, s.unfinished(), t.childCancelled(ctx))
		}
		if s.hasEnded = true; mustAbort || reason != nil {
			s.abort()
		}
		t.running++
		return nil
	}); err != nil {
		return err
	}
	defer t.leave()
	if !s.wasAborted {
		reason = s.abortAfterFailedStatement()
	}
	if s.wasAborted {
		// The parent may want the same rows next, so the coordinator should hear of the release before it sees that wait.
		defer t.release(s.work).Wait()
	}
	if err := cmp.Or(t.onEachBranch(func(b *branch) *Error {
		b.inners = slices.DeleteFunc(b.inners, func(open *innerTx) bool { return open.scope.depth >= s.depth })
		return b.endSavepoint(t.ctx, savepointAt(s.depth), s.wasAborted, nil)
	}), t.locked(func() *Error {
		if t.innermost = s.parent; !s.wasAborted {
			s.parent.tree.adopt(s.tree.whole())
		}
		return nil
	})); err != nil || reason == nil {
		return err
	}
	return reason.of(t.id)
}

// abortAfterFailedStatement returns the failure that the application has ignored, if there is one.
func (s *scope) abortAfterFailedStatement() (reason *Error) {
	t := s.transaction
	// The transaction remembers the errors of both steps.
	_ = t.onEachBranch(func(b *branch) *Error {
		reason = cmp.Or(reason, b.session.failure())
		return nil
	})
	_ = t.locked(func() *Error {
		if reason == nil || reason.Kind == ErrMisuse {
			return reason
		}
		s.abort()
		return nil
	})
	return reason
}

// onEachBranch runs a step of the library on each branch, with its connLock. The caller must be counted in running. An error
// fails the whole transaction, because nobody knows then which work it would commit.
func (t *transaction) onEachBranch(step func(*branch) *Error) *Error {
	for _, b := range t.branches {
		if err := b.lockConn(t.ctx); err != nil {
			return t.fail(b.stepFailed(err))
		}
		err := t.goesOn()
		if err == nil {
			if err = step(b); err != nil {
				err = t.fail(b.stepFailed(err))
			}
		}
		if <-b.connLock; err != nil {
			return err
		}
	}
	return nil
}
