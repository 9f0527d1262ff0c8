package covenant

import (
	"context"
	"errors"
	"strings"
	"time"
	"unicode/utf8"

	"covenant.example/covenant.git/participant/go/internal/backoff"
)

const (
	// DefaultTimeout is the time until the deadline of a global transaction. One that uses only one database has none by default.
	DefaultTimeout = 30 * time.Second
	// MaxTimeout is the longest one of a global transaction. A longer one is shortened to it.
	MaxTimeout = time.Minute
	// DefaultRuns is how often [Covenant.Run] tries. That many waits for a key outlast the default deadline of its holder.
	DefaultRuns = 10
	// DefaultLockTimeout is how long a global transaction waits for a lock. It also ends a deadlock that the agents cannot see.
	DefaultLockTimeout = 5 * time.Second

	maxKeyBytes = 255
)

// A Result describes the last run.
type Result struct {
	// TransactionID is the id that operators see. It is also set with an error, unless no transaction began.
	TransactionID string
	// Pending names the databases and participants where a commit's effects may not be visible yet. Normally it is empty.
	Pending []string
}

// An Option changes one call of [Covenant.Run].
type Option func(*options)

type options struct {
	// timeout and lockTimeout are nil unless the application gave them.
	timeout, lockTimeout *time.Duration
	runs                 int
	isIndependent        bool
}

// WithTimeout sets the time from each run's first use of a database or a service to its deadline.
func WithTimeout(timeout time.Duration) Option {
	return func(o *options) { o.timeout = &timeout }
}

// WithLockTimeout sets how long each statement of this service waits for a lock. MySQL and MariaDB round it up to whole seconds.
// A shorter timeout of the connection stays.
func WithLockTimeout(timeout time.Duration) Option {
	return func(o *options) { o.lockTimeout = &timeout }
}

// WithRuns sets how often the block may run. Up to 50 runs that end with [ErrDeadlock] do not count.
// So even with 1, the victim of a deadlock runs again.
func WithRuns(runs int) Option {
	return func(o *options) { o.runs = runs }
}

// Independent allows a transaction inside another one, which [Covenant.Run] otherwise refuses, whatever its context is.
// It commits by itself, whatever happens to the outer one.
func Independent() Option {
	return func(o *options) { o.isIndependent = true }
}

// Run calls block in a transaction, and commits if it returns nil. An error or a panic rolls everything back.
//
// The coordinator is needed only once the block uses a second database, a service, an operation or an event.
//
// With a key the block takes effect at most once, across retries, replicas and restarts; a later call gives [ErrAlreadyDone].
// An empty key means none. Run repeats the block after a conflict or a deadlock, and with a key also after an unknown outcome,
// so the block must have no effect outside the transaction.
//
// The error is the block's own or an [*Error]. If ctx ends before the commit was requested, the transaction is aborted.
// If it ends later, the outcome is [ErrUnknown].
func (c *Covenant) Run(ctx context.Context, key string, block func(ctx context.Context) error, opts ...Option) (Result, error) {
	chosen := options{runs: DefaultRuns}
	for _, option := range opts {
		option(&chosen)
	}
	if err := c.checkRun(ctx, key, chosen); err != nil {
		return Result{}, err
	}
	var result Result
	// unknown outlasts every other error, until a later run has claimed the key or found it used.
	var unknown *Error
	inDoubt := map[string]*transaction{}
	// Every run keeps the first one's age, so that a victim does not stay the youngest.
	begun, repeats := time.Now(), repetitions{limit: chosen.runs}
	for {
		t, own, err := c.runOnce(ctx, newID(begun), key, chosen, block)
		if result = (Result{t.id, t.pending}); t.hasKey {
			unknown = nil
		}
		switch {
		case err == nil:
			return result, nil
		case own != nil && own.Kind == ErrAlreadyDone:
			if earlier := inDoubt[own.TransactionID]; earlier != nil {
				return earlier.confirm(ctx)
			}
			return result, err
		case own != nil && own.Code == "NOT_REPLICATED":
			// A new run would find the key on the primary, and report a success.
			return result, err
		case own != nil && own.Kind == ErrUnknown && key != "":
			// The error of a run that only waited for the key does not replace that of a run that may have committed.
			if inDoubt[t.id] = t; unknown == nil || t.hasKey {
				unknown = own
			}
		}
		if pause, isRepeated := repeats.after(own, unknown); !isRepeated || !backoff.Sleep(ctx, pause) {
			if unknown != nil {
				return result, unknown.of("").from(errors.Join(unknown.cause, ctx.Err()))
			}
			return result, unlessInDoubt(ctx, inDoubt, err)
		}
	}
}

// unlessInDoubt returns the last run's error, unless that would deny the effect of an earlier run. A free key does not
// prove an abort, because the key's database may have lost a commit.
func unlessInDoubt(ctx context.Context, earlier map[string]*transaction, last error) error {
	if EffectOf(last) != EffectNothing {
		return last
	}
	for _, t := range earlier {
		if doubt := t.remainingDoubt(ctx); doubt != nil {
			return doubt
		}
	}
	return last
}

// repetitions counts the runs that failed.
type repetitions struct {
	limit, ordinary, victims int
}

// after counts a failed run, and returns whether a new run follows and after which pause.
func (r *repetitions) after(own, unknown *Error) (pause time.Duration, isRepeated bool) {
	if own != nil && own.deadlock != nil {
		r.victims++
		// A transaction that waited for itself would do so again.
		return victimPause(r.victims), r.victims <= maxVictimRuns && own.deadlock.GetLength() != 1
	}
	r.ordinary++
	return backoff.Pause(r.ordinary), r.ordinary < r.limit && isWorthANewRun(own, unknown)
}

func isWorthANewRun(own, unknown *Error) bool {
	if own == nil {
		return false
	}
	// While the outcome is unknown, only a run that reaches the key can settle it.
	return own.Kind == ErrConflict || own.isWorthANewRun || own.Kind == ErrAborted && own.Code == "OTHER_LOG" ||
		unknown != nil && (own.Kind == ErrAborted || own.Kind == ErrUnknown)
}

func (c *Covenant) checkRun(ctx context.Context, key string, chosen options) *Error {
	switch {
	case chosen.timeout != nil && *chosen.timeout < time.Millisecond:
		return newError(ErrMisuse, "BAD_ARGUMENT", "the timeout is %v; give 1ms or more", *chosen.timeout)
	case chosen.lockTimeout != nil && *chosen.lockTimeout < time.Millisecond:
		return newError(ErrMisuse, "BAD_ARGUMENT", "the lock timeout is %v; give 1ms or more", *chosen.lockTimeout)
	case chosen.runs < 1:
		return newError(ErrMisuse, "BAD_ARGUMENT", "the number of runs is %d; give 1 or more", chosen.runs)
	case len(key) > maxKeyBytes || !utf8.ValidString(key) || strings.Contains(key, "\x00"):
		return newError(ErrMisuse, "BAD_ARGUMENT", "the key is %.300q (%d bytes); give at most %d bytes of UTF-8, without NUL", key, len(key), maxKeyBytes)
	case key != "" && c.keysIn == "":
		return newError(ErrSetup, "NO_KEY_DATABASE", "a key needs a database to be stored in; name one with KeysIn")
	}
	if chosen.isIndependent {
		return nil
	}
	const cure = "work in that transaction, use Nested for a part that may fail alone, or give Independent() to commit this one separately"
	if outer, err := transactionIn(ctx); err == nil && outer.isOpen() {
		return newError(ErrMisuse, "NESTED", "the context has an open transaction; %s", cure)
	}
	return refuseEscape(ctx, "NESTED", "a Run", cure)
}

// runOnce runs the block once. err is the error for the application, and own is this transaction's failure, if it knows one. The
// two differ because the block may wrap an error, or pass on that of another transaction.
func (c *Covenant) runOnce(ctx context.Context, id, key string, chosen options, block func(context.Context) error) (t *transaction, own *Error, err error) {
	t = c.newTransaction(ctx, stamp{id: id})
	t.key = key
	if chosen.timeout != nil {
		t.timeout = *chosen.timeout
	}
	if chosen.lockTimeout != nil {
		t.lockTimeout = *chosen.lockTimeout
	}
	if t.isTest {
		t.beginInTest()
	}
	defer func() {
		t.cleanUp()
		if lasting := t.partialEffect(); lasting != nil && err != nil && !errors.Is(err, errPartial) {
			if own == nil {
				lasting.cause = err
			}
			own, err = lasting, lasting
		}
	}()
	if own = t.claimKey(); own == nil {
		if err = enter(ctx, t.root, block); err != nil {
			t.suspectCalls()
			own, err = t.explain(err)
			return t, own, err
		}
		own = t.commit(ctx)
	}
	if t.hasCommitted = own == nil; t.hasCommitted {
		return t, nil, nil
	}
	own = t.fail(own)
	return t, own, own
}

func (t *transaction) claimKey() *Error {
	if t.key == "" {
		return t.goesOn()
	}
	claim := t.claimInDatabase
	if t.isTest {
		claim = t.claimInTest
	}
	earlier, err := claim()
	if earlier != "" {
		return newError(ErrAlreadyDone, "ALREADY_DONE", "the key %q has taken effect in the transaction %s", t.key, earlier).of(earlier)
	}
	t.hasKey = err == nil
	return err
}

func (t *transaction) claimInDatabase() (earlier string, _ *Error) {
	t.isClaiming = true
	s, err := t.root.statement(t.ctx, t.covenant.keysIn, use{next: "SELECT", taken: t.ctx})
	if t.isClaiming = false; err != nil {
		return "", err
	}
	defer s.leave()
	if earlier, err = s.branch.session.claim(s.ctx, t.key); err == nil {
		return earlier, s.branch.countIfWriter(true)
	}
	if interrupted := t.interruption(nil); interrupted != nil && err.Kind == ErrAborted {
		return "", keyInUse(interrupted.cause)
	}
	return "", s.branch.stepFailed(err)
}

// explain returns the transaction's own failure behind the block's error, or nil, and the error for the application.
func (t *transaction) explain(failed error) (*Error, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if weight(t.failure) >= weightOfDeadlock && !errors.Is(failed, t.failure) {
		return t.failure, t.failure
	}
	if errors.Is(failed, ErrAlreadyDone) {
		// The caller would take another transaction's ErrAlreadyDone for this transaction's success.
		own := newError(ErrAborted, "BLOCK_FAILED", "the block returned the error of another transaction: %v", failed).of(t.id)
		return own, own
	}
	if weight(t.failure) >= weightOfDeadlock {
		return t.failure, failed
	}
	if found, ok := errors.AsType[*Error](failed); ok {
		if found.TransactionID == t.id {
			return found, failed
		}
		return nil, failed
	}
	isFromDriver := false
	for _, b := range t.branches {
		if b.lastError != nil && errors.Is(failed, b.lastError) {
			isFromDriver = true
			if own := b.pool.explain(b.name, failed); own != nil {
				own = own.of(t.id)
				return own, own
			}
		}
	}
	if isFromDriver || errors.Is(failed, context.Canceled) || errors.Is(failed, context.DeadlineExceeded) {
		if own := t.interruption(failed); own != nil {
			return own, own
		}
	}
	return nil, failed
}
