package covenant

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"covenant.example/covenant.git/participant/go/covenantv1"
	"covenant.example/covenant.git/participant/go/internal/testmode"
)

// A transaction is one run of a block, or a called service's part of its caller's transaction.
type transaction struct {
	// The stamp has only its id, until the holder of widening and mu sets the rest.
	stamp
	covenant *Covenant
	key      string
	// child is the caller's name for this part. It is empty in a transaction that began here.
	child string
	// timeout and lockTimeout are 0 unless the application gave them.
	timeout, lockTimeout time.Duration
	isTest               bool
	// isClaiming is set before the block runs, while the branch of the key is opened.
	isClaiming bool
	root       *scope
	// ctx ends at the deadline, with the application's context, and at the clean-up. Statements end with it.
	ctx    context.Context
	cancel context.CancelCauseFunc
	// until is nil while there is no deadline.
	until atomic.Pointer[time.Time]
	// isGlobal is set in a called service, and from the use of a second database, a service, an operation or an event on.
	isGlobal atomic.Bool
	// changes grows with all work that no rollback of an innerTx can undo any more.
	changes atomic.Int64
	// writers counts the branches that are certain to be prepared. Each has a database of its own.
	writers atomic.Int32
	// widening is held while the transaction gets its stamp or becomes global, so that no commit begins meanwhile. It is taken before mu.
	widening sync.Mutex

	mu sync.Mutex
	// begun is the time of the first use of a database or a service.
	begun    time.Time
	hasEnded bool
	// failure makes sure that the transaction does not commit, even if the application swallows the error.
	failure  *Error
	branches []*branch
	// running counts the application's statements, and a child that is beginning or ending.
	running int
	// innermost is the only scope that may run statements or begin a child, because a savepoint covers all that follows it.
	innermost                *scope
	hasCalled, hasFailedCall bool

	// Only the goroutine that ends the transaction uses the rest.

	// isHandedOver says that Execute may have been sent, or the receipt may have left. While it is set, this process must not
	// roll back a prepared branch.
	isHandedOver bool
	// hasKey says that this run has claimed its key.
	hasKey, hasCommitted bool
	// endClaim is set for a key in test mode.
	endClaim func(hasCommitted bool)
	// sent has the participants that Execute named. It is empty if no send can have run.
	sent []string
	// namesLog says that Execute had a list of branches, so that only an answer from the log in the stamp counts.
	namesLog bool
	pending  []string
}

func (c *Covenant) newTransaction(ctx context.Context, whole stamp) *transaction {
	t := &transaction{stamp: whole, covenant: c, isTest: testmode.IsOn()}
	t.root = newScope(t, nil, "")
	t.innermost = t.root
	t.ctx, t.cancel = context.WithCancelCause(ctx)
	return t
}

func transactionIn(ctx context.Context) (*transaction, *Error) {
	s, err := scopeIn(ctx)
	if err != nil {
		return nil, err
	}
	return s.transaction, nil
}

func (t *transaction) isOpen() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.hasEnded
}

// check requires mu. It fails unless the transaction can go on.
func (t *transaction) check() *Error {
	if t.hasEnded {
		return newError(ErrMisuse, "ENDED", "the transaction has ended; use its context and its rows only inside its block, or before the response begins").of(t.id)
	}
	if t.failure == nil {
		t.failure = t.interruption(nil)
	}
	return t.failure
}

// interruption is nil unless the deadline has passed or the application's context has ended.
func (t *transaction) interruption(cause error) *Error {
	if until := t.until.Load(); until != nil && !time.Now().Before(*until) {
		return newError(ErrAborted, "DEADLINE_EXCEEDED", "the transaction's deadline has passed; do less, or raise its timeout").from(errors.Join(cause, context.DeadlineExceeded)).of(t.id)
	}
	if err := t.ctx.Err(); err != nil {
		return newError(ErrAborted, "CANCELLED", "the context ended before the commit: %v", context.Cause(t.ctx)).from(errors.Join(cause, err)).of(t.id)
	}
	return nil
}

// locked runs a change with mu, if the transaction can go on. An error of the change fails the transaction.
func (t *transaction) locked(change func() *Error) *Error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.check(); err != nil {
		return err
	}
	if err := change(); err != nil {
		t.failure = err.of(t.id)
	}
	return t.failure
}

func (t *transaction) goesOn() *Error {
	return t.locked(func() *Error { return nil })
}

// leave ends a statement or a step of a child that was counted in running.
func (t *transaction) leave() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.running--
}

const (
	// The weights decide which of several failures is reported. A partial effect weighs most, and then any other misuse. A
	// deadlock comes next, because it may have caused the remaining failures.
	weightOfNone = iota
	weightOfOthers
	weightOfDeadlock
	weightOfMisuse
	weightOfPartial
)

func weight(failure *Error) int {
	switch {
	case failure == nil:
		return weightOfNone
	case failure.isPartial:
		return weightOfPartial
	case failure.Kind == ErrMisuse:
		return weightOfMisuse
	case failure.Kind == ErrDeadlock || failure.mayBeVictim:
		return weightOfDeadlock
	}
	return weightOfOthers
}

// fail keeps the transaction from committing, and returns err. The first failure is kept, unless a later one weighs more.
func (t *transaction) fail(err *Error) *Error {
	err = err.of(t.id)
	t.mu.Lock()
	defer t.mu.Unlock()
	if weight(err) > weight(t.failure) {
		t.failure = err
	}
	return err
}

// partialEffect returns a copy of the failure if a part of the work may have taken effect, and else nil. The rollback may be the
// first to find such a failure.
func (t *transaction) partialEffect() *Error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if weight(t.failure) < weightOfPartial {
		return nil
	}
	return t.failure.of(t.id)
}

// add changes the work of the scope in ctx.
func add(ctx context.Context, change func(*scope) error) error {
	s, err := scopeOfWork(ctx, "an operation or an event")
	if err == nil {
		err = s.becomeGlobal()
	}
	if err == nil {
		err = s.locked(func() *Error {
			if err := change(s); err != nil {
				return newError(ErrMisuse, "BAD_ARGUMENT", "%v", err)
			}
			return nil
		})
	}
	return err.orNil()
}

// TransactionID is the id of the transaction in ctx, as operators see it. It is empty if there is none.
func TransactionID(ctx context.Context) string {
	if t, err := transactionIn(ctx); err == nil {
		return t.id
	}
	return ""
}

// Emit adds an event with data as JSON. It is published if, and only if, the transaction in ctx commits.
func Emit(ctx context.Context, eventType string, data any) error {
	var encoded bytes.Buffer
	encoder := json.NewEncoder(&encoded)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(data); err != nil {
		return add(ctx, func(*scope) error { return fmt.Errorf("the data of the event %.200q: %w", eventType, err) })
	}
	return EmitEvent(ctx, &covenantv1.Event{Type: eventType, ContentType: "application/json", Data: bytes.TrimSpace(encoded.Bytes())})
}

// EmitEvent is [Emit] with all fields of an event. The events of one subject are delivered in order.
// The default subject is the key, or else the transaction's id.
func EmitEvent(ctx context.Context, event *covenantv1.Event) error {
	own := &covenantv1.Event{}
	proto.Merge(own, event)
	return add(ctx, func(s *scope) error {
		own.Subject = cmp.Or(own.GetSubject(), s.transaction.key, s.transaction.id)
		s.tree.own.Events++
		return s.add(func(w *work) error { return w.addEvents(own) })
	})
}

// Operation adds the operation for a participant that is not a database, such as a ledger. Each takes at most one.
func Operation(ctx context.Context, participant string, operation []byte) error {
	return add(ctx, func(s *scope) error {
		if _, isDatabase := s.transaction.covenant.pools[participant]; isDatabase {
			return fmt.Errorf("%s is a database, which takes no operation; run statements on it", participant)
		}
		s.uses(participant)
		return s.add(func(w *work) error { return w.addOperation(participant, operation) })
	})
}
