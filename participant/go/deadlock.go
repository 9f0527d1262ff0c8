package covenant

import (
	"context"
	"math/rand/v2"
	"time"

	"covenant.example/covenant.git/participant/go/internal/wire"
)

const (
	// maxVictimRuns is how often Run repeats the victim of a deadlock, besides its ordinary runs.
	maxVictimRuns = 50
	// The pause before each of those runs is random. Its bound grows by victimPauseStep, up to maxVictimPause.
	victimPauseStep = 10 * time.Millisecond
	maxVictimPause  = 100 * time.Millisecond
	// deadlockTimeout is how long the coordinator is asked whether a transaction was a victim.
	deadlockTimeout = time.Second
)

// victimPause is the pause before a victim runs again. The first repetition is 1.
func victimPause(repetition int) time.Duration {
	return rand.N(min(time.Duration(repetition)*victimPauseStep, maxVictimPause))
}

// isCancelled reports whether the server has cancelled a statement, which is how an agent breaks a deadlock.
func isCancelled(err error) bool {
	return sqlState(err) == pgCancelled || errorNumber(err) == myCancelled
}

func victimOf(deadlock *wire.Deadlock) *Error {
	victim := newError(ErrDeadlock, "DEADLOCK", "%s", deadlock.GetDescription())
	victim.deadlock = deadlock
	return victim
}

// askForDeadlock gives nil unless the coordinator says in time that this transaction was a victim.
func (t *transaction) askForDeadlock(ctx context.Context) (deadlock *wire.Deadlock, isAnswered bool) {
	ctx, cancel := context.WithTimeout(ctx, deadlockTimeout)
	defer cancel()
	deadlock, err := wire.CallsOf(t.covenant.client).GetDeadlock(ctx, t.id)
	return deadlock, err == nil
}

// deadlockBehind is nil unless a statement failed because this transaction is a victim, or may be one.
func (t *transaction) deadlockBehind(failed error) *Error {
	if !isCancelled(failed) || !t.limits().isAnnounced || t.interruption(nil) != nil {
		return nil
	}
	deadlock, isAnswered := t.askForDeadlock(t.ctx)
	if deadlock != nil {
		return victimOf(deadlock).from(failed)
	}
	if isAnswered || t.interruption(nil) != nil {
		return nil
	}
	// Asking for longer would not help, because a standby that takes over knows no earlier deadlock.
	conflict := newError(ErrConflict, "CONFLICT", "a statement was cancelled (%v), perhaps to break a deadlock, and the coordinator did not answer; run the transaction again", failed)
	conflict.mayBeVictim = true
	return conflict.from(failed)
}

// suspectCalls is called after a block has failed. If a call to a service had failed, a deadlock may have cancelled that
// service's statement, so the coordinator is asked whether this transaction is a victim.
func (t *transaction) suspectCalls() {
	t.mu.Lock()
	isSuspect := t.hasFailedCall && !t.isTest && weight(t.failure) < weightOfDeadlock
	t.mu.Unlock()
	if !isSuspect || t.interruption(nil) != nil {
		return
	}
	if deadlock, _ := t.askForDeadlock(t.ctx); deadlock != nil {
		_ = t.fail(victimOf(deadlock)) // explain reads the failure from the transaction.
	}
}
