package covenant

import (
	"cmp"
	"errors"

	"covenant.example/covenant.git/participant/go/client"
)

// An Effect says what a transaction that ended with an error has changed. All of Covenant's libraries have the same four.
type Effect string

const (
	// EffectNothing says that nothing took effect, and nothing will.
	EffectNothing Effect = "nothing"
	// EffectUnknown says that everything or nothing took effect. Repeat the work only under the same key.
	EffectUnknown Effect = "unknown"
	// EffectPartial says that a part may have taken effect. Do not repeat the work.
	EffectPartial Effect = "partial"
	// EffectEarlier says that an earlier transaction with this key has committed, and this one did not run.
	EffectEarlier Effect = "earlier"
)

// Reason is the error's name in all of Covenant's libraries, as docs/reference/library-errors.md lists it. Mostly it equals Code.
func (e *Error) Reason() string {
	if e.Kind == ErrHeuristic && e.Code != keyLost {
		return "HEURISTIC"
	}
	return cmp.Or(e.reason, e.Code)
}

// Effect says what the transaction has changed.
func (e *Error) Effect() Effect {
	return EffectOf(e)
}

// ReasonOf is [Error.Reason] for any error. It is empty for nil, and for an error of the application or of a driver.
func ReasonOf(err error) string {
	if own, ok := errors.AsType[*Error](err); ok {
		return own.Reason()
	}
	if refusal, ok := errors.AsType[*client.Refusal](err); ok {
		return refusal.Reason
	}
	switch {
	case errors.Is(err, ErrHeuristic):
		return "HEURISTIC"
	case errors.Is(err, ErrUnknown):
		return "UNKNOWN"
	case errors.Is(err, client.ErrNeverSent):
		return "COORDINATOR_UNREACHABLE"
	}
	return ""
}

// EffectOf is [Error.Effect] for any error of [Covenant.Run], including the block's own. It is empty for nil.
func EffectOf(err error) Effect {
	switch {
	case err == nil:
		return ""
	case errors.Is(err, errPartial) || errors.Is(err, ErrHeuristic):
		return EffectPartial
	case errors.Is(err, ErrUnknown):
		return EffectUnknown
	case errors.Is(err, ErrAlreadyDone):
		return EffectEarlier
	}
	return EffectNothing
}
