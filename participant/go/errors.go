package covenant

import (
	"errors"
	"fmt"

	"covenant.example/covenant.git/participant/go/client"
	"covenant.example/covenant.git/participant/go/internal/wire"
)

// The kinds of [Error], for [errors.Is].
var (
	// ErrAborted says that nothing of the transaction took effect, and nothing will. From [Nested] it may mean only the child.
	ErrAborted = client.ErrAborted
	// ErrConflict is an [ErrAborted] by a deadlock, a lock timeout or a serialization failure. A new run may succeed.
	ErrConflict = errors.New("conflict")
	// ErrDeadlock is an [ErrConflict]: the coordinator chose the transaction as the victim of a deadlock. The message names the cycle.
	ErrDeadlock = errors.New("deadlock")
	// ErrUnknown says that the transaction may have committed, or may still commit. Repeat it only with the same key.
	ErrUnknown = client.ErrUnknown
	// ErrAlreadyDone says that the key has taken effect before. Nothing of this call did.
	ErrAlreadyDone = errors.New("already done")
	// ErrHeuristic says that a branch of this run, or of an earlier one with its key, was decided manually or lost. So only a part
	// may have taken effect. Call an operator.
	ErrHeuristic = client.ErrHeuristic
	// ErrMisuse says that the application did something that a transaction does not permit. Nothing took effect, unless
	// [EffectOf] says so.
	ErrMisuse = errors.New("misuse")
	// ErrSetup says that a database, its pool or the coordinator is set up wrongly. Nothing took effect.
	ErrSetup = errors.New("wrong set-up")
)

// errPartial matches, with errors.Is, a misuse after which a part of the work may have taken effect.
var errPartial = errors.New("partial effect")

// An Error says how a transaction ended, if it did not commit.
type Error struct {
	// Kind is one of this package's variables, such as [ErrAborted].
	Kind error
	// Code is stable, such as DEADLINE_EXCEEDED. After a participant's NO vote it is that participant's own.
	Code    string
	Message string
	// TransactionID is empty if no transaction began. With [ErrAlreadyDone] it is the transaction that used the key.
	TransactionID string
	cause         error
	// deadlock is set for a victim.
	deadlock *wire.Deadlock
	// mayBeVictim is set after a cancelled statement that the coordinator has not explained.
	mayBeVictim bool
	// reason is empty unless Reason must return something other than Code.
	reason                    string
	isPartial, isWorthANewRun bool
}

func (e *Error) Error() string {
	return "covenant: " + e.Code + ": " + e.Message
}

// Is reports whether the error is of the kind target.
func (e *Error) Is(target error) bool {
	return target == e.Kind || e.isPartial && target == errPartial || e.isConflict() && (target == ErrConflict || target == ErrAborted)
}

func (e *Error) isConflict() bool {
	return e.Kind == ErrConflict || e.Kind == ErrDeadlock
}

func isOfKind(kind error) func(error) bool {
	return func(err error) bool { return errors.Is(err, kind) }
}

// Unwrap returns the error of the driver or of the context that caused this one, if any.
func (e *Error) Unwrap() error {
	return e.cause
}

func newError(kind error, code, format string, values ...any) *Error {
	return &Error{Kind: kind, Code: code, Message: fmt.Sprintf(format, values...)}
}

func partial(code, format string, values ...any) *Error {
	e := newError(ErrMisuse, code, format, values...)
	e.isPartial = true
	return e
}

// from sets the cause. The cause must not have another kind than e, because errors.Is would then find both.
func (e *Error) from(cause error) *Error {
	e.cause = cause
	return e
}

// of returns a copy with the id of its transaction, unless e has an id already. It copies because goroutines may share e.
func (e *Error) of(id string) *Error {
	named := *e
	if named.TransactionID == "" {
		named.TransactionID = id
	}
	return &named
}

// orNil converts e to an error, which is nil if e is. A plain conversion of a nil pointer would not be nil.
func (e *Error) orNil() error {
	if e == nil {
		return nil
	}
	return e
}

func keyInUse(cause error) *Error {
	return newError(ErrUnknown, "KEY_IN_USE", "another run holds the key, and may have committed; run again later").from(cause)
}

func stillRunning() *Error {
	return newError(ErrMisuse, "STILL_RUNNING", "a statement is still running, or its rows are still open; wait for it and close them first")
}

func childIsOpen(what string) *Error {
	return newError(ErrMisuse, "CHILD_OPEN", "%s began with the parent's context while a nested transaction is open; use the context that Nested gives to its block, or wait until Nested has returned", what)
}

func wrongDatabase(name string) *Error {
	return newError(ErrSetup, "WRONG_DATABASE", "the connections for %s lead to another database than its agent's, or the agent has never started; give both the same database", name)
}

func inTransactionAlready(name string) *Error {
	return newError(ErrSetup, "IN_TRANSACTION", "the connection to %s came with an open transaction; end it before the connection returns to the pool", name)
}

func notAllowed(name, grants string, cause error) *Error {
	return newError(ErrSetup, "NOT_ALLOWED", "the application's current role lacks a right in %s (%v); with its name for app, run: %s", name, cause, grants).from(cause)
}

func unreachable(name string, cause error) *Error {
	return newError(ErrAborted, "DATABASE_UNREACHABLE", "%s: %v", name, cause).from(cause)
}

func commitUnconfirmed(name string, cause error) *Error {
	return newError(ErrUnknown, "CONNECTION_LOST", "%s did not confirm the commit (%v). The coordinator cannot tell. Repeat the work only under the same key; without one, look for its changes in %[1]s once that session has ended there", name, cause).from(cause)
}

func swallowed(name string, cause error) *Error {
	return newError(ErrAborted, "STATEMENT_FAILED", "a statement in %s failed (%v), and the application went on; return the error, or run the statement in Nested", name, cause).from(cause)
}
