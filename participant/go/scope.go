package covenant

import (
	"cmp"
	"context"
	"slices"

	"covenant.example/covenant.git/participant/go/internal/wire"
)

// A scope is the root of a transaction in this service, or one of its local children. A context names a scope, so everything
// belongs to the scope whose context began it, in whichever goroutine and whenever it ends.
type scope struct {
	transaction *transaction
	// parent is nil for the root.
	parent *scope
	depth  int

	// The rest is guarded by the transaction's mu.

	hasEnded, wasAborted bool
	// failure keeps this child from committing. Unlike the transaction's failure, it ends with the child.
	failure               *Error
	openCalls, openInners int
	// work includes that of all descendants that were not aborted. So the root's is the whole, and the limits apply to it.
	work *work
	tree tree
}

type scopeKey struct{}

func newScope(t *transaction, parent *scope, name string) *scope {
	s := &scope{transaction: t, parent: parent, work: newWork(), tree: tree{own: &wire.TreeNode{Name: nodeName(name)}}}
	if parent != nil {
		s.depth = parent.depth + 1
	}
	return s
}

func scopeIn(ctx context.Context) (*scope, *Error) {
	if s, ok := ctx.Value(scopeKey{}).(*scope); ok && s != nil {
		return s, nil
	}
	return nil, newError(ErrMisuse, "NO_TRANSACTION", "the context has no transaction, so nothing was sent; pass the context that Run or the middleware gives you")
}

// isAborted requires mu. A child that has committed is aborted too if one of its ancestors is.
func (s *scope) isAborted() bool {
	return s.wasAborted || s.parent != nil && s.parent.isAborted()
}

func (s *scope) abortedAlready() *Error {
	return newError(ErrAborted, "ENDED", "the nested transaction was aborted, so this is not part of the transaction").of(s.transaction.id)
}

// locked runs a change with the transaction's mu, if the scope can go on. An error of the change fails the whole transaction.
func (s *scope) locked(change func() *Error) *Error {
	var late *Error
	failure := s.transaction.locked(func() *Error {
		switch {
		case s.isAborted():
			// Nobody counts on this work, so the transaction can go on without it.
			late = s.abortedAlready()
			return nil
		case s.hasEnded:
			return newError(ErrMisuse, "ENDED", "the nested transaction has ended; use its context only inside its block")
		}
		return change()
	})
	return cmp.Or(failure, late)
}

// fail keeps the scope from committing. If it is a child, the parent can go on.
func (s *scope) fail(err *Error) {
	t := s.transaction
	if s.parent == nil {
		_ = t.fail(err) // The caller has it.
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	s.failure = cmp.Or(s.failure, err.of(t.id))
}

// add requires mu. It applies a change to the work of the scope and of its ancestors. The root comes first, because its work
// reaches a limit before any other.
func (s *scope) add(change func(*work) error) error {
	s.transaction.changes.Add(1)
	if s.parent != nil {
		if err := s.parent.add(change); err != nil {
			return err
		}
	}
	return change(s.work)
}

// abort requires mu. It takes the child's work away from its ancestors.
func (s *scope) abort() {
	s.wasAborted = true
	for above := s.parent; above != nil; above = above.parent {
		above.work.remove(s.work)
	}
}

// uses requires mu. It lists a participant in the scope's node of the tree.
func (s *scope) uses(participant string) {
	if at, isListed := slices.BinarySearch(s.tree.own.Participants, participant); !isListed {
		s.tree.own.Participants = slices.Insert(s.tree.own.Participants, at, participant)
	}
}

// unfinished requires mu. It is nil unless something that the scope began is still open.
func (s *scope) unfinished() *Error {
	switch {
	case s.transaction.innermost != s:
		return newError(ErrAborted, "CHILD_OPEN", "a nested transaction is still open; wait until Nested has returned")
	case s.openCalls > 0:
		return newError(ErrAborted, "CALL_OPEN", "a call to another service is still open; read its response to the end first")
	case s.openInners > 0:
		return newError(ErrAborted, "TX_OPEN", "a Tx that began in the block is still open; call its Commit or Rollback first")
	}
	return nil
}
