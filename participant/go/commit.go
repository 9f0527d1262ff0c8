package covenant

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"covenant.example/covenant.git/participant/go/client"
	"covenant.example/covenant.git/participant/go/covenantv1"
	"covenant.example/covenant.git/participant/go/internal/wire"
)

const (
	// grace is how long a step of the commit may go on after an interruption, so that its effect does not stay unknown.
	grace = 2 * time.Second
	// cleanUpTimeout is how long a rollback may take. The agent's sweep rolls back what is left.
	cleanUpTimeout = 5 * time.Second
	// confirmTimeout is how long the coordinator is asked about a transaction whose key shows that it has committed.
	confirmTimeout = time.Second

	keyLost = "KEY_LOST"
)

// seal ends the application's part. After it has succeeded, nobody else uses the branches or changes the work.
func (t *transaction) seal() *Error {
	if err := t.close(); err != nil {
		return err
	}
	for _, b := range t.branches {
		if err := b.sharing.beforeCommit(t.ctx); err != nil {
			return b.stepFailed(err)
		}
	}
	return nil
}

func (t *transaction) close() *Error {
	t.widening.Lock()
	defer t.widening.Unlock()
	return t.locked(func() *Error {
		t.hasEnded = true
		if err := t.root.unfinished(); err != nil {
			return err
		}
		if t.running > 0 {
			return stillRunning()
		}
		return nil
	})
}

// graced returns a context that outlasts the transaction's own by grace.
func (t *transaction) graced() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.ctx))
	stop := context.AfterFunc(t.ctx, func() { time.AfterFunc(grace, cancel) })
	return ctx, func() {
		stop()
		cancel()
	}
}

// stepFailed says what the failure of one of the library's own statements means for the transaction.
func (b *branch) stepFailed(err *Error) *Error {
	t := b.transaction
	b.report(t.failureCode(err))
	if err.Code == "WRONG_DATABASE" {
		t.covenant.directory.forget()
	}
	if errors.Is(err, ErrAborted) {
		return cmp.Or(t.deadlockBehind(err.cause), t.interruption(err.cause), err)
	}
	return err
}

func (t *transaction) commit(ctx context.Context) *Error {
	if err := t.seal(); err != nil {
		return err
	}
	if t.isTest {
		return t.commitInTest()
	}
	if len(t.root.work.operations) == 0 && len(t.root.work.events) == 0 && !t.hasCalled {
		graced, cancel := t.graced()
		defer cancel()
		if b, err := t.onlyWriter(graced); err != nil {
			return err
		} else if b != nil {
			if err := b.inquire(ctx, b.session.commitAlone(graced)); err != nil {
				return b.stepFailed(err)
			}
			return nil
		}
	}
	operations, err := t.prepare(t.root.tree.forList())
	if err != nil || len(operations) == 0 {
		return err
	}
	askForEarlyAnswer(operations)
	attachAttestations(operations, t.branches)
	return t.execute(ctx, operations)
}

// onlyWriter returns the branch that can commit in one phase, or nil. That is the only branch, or the only one that has written.
// Only PostgreSQL can tell that a branch has not written.
func (t *transaction) onlyWriter(ctx context.Context) (*branch, *Error) {
	if len(t.branches) == 1 {
		return t.branches[0], nil
	}
	writers := func() []*branch {
		return slices.DeleteFunc(slices.Clone(t.branches), func(b *branch) bool { return !b.hasWritten })
	}
	// Only the coordinator knows whether a database has lost an earlier run with the key.
	if t.key != "" || slices.ContainsFunc(t.branches, func(b *branch) bool { return b.pool.isMySQL }) || len(writers()) > 1 {
		return nil, nil
	}
	for _, b := range t.branches {
		if err := cmp.Or(b.identify(ctx), b.session.(*postgresSession).checkAsUnprepared(ctx)); err != nil {
			return nil, b.stepFailed(err)
		}
	}
	if len(writers()) != 1 {
		return nil, nil
	}
	for _, b := range t.branches {
		b.isReader = !b.hasWritten
	}
	return writers()[0], t.interruption(nil)
}

// hasOnlyEvents reports whether there are events, but no operation and no branch of another service. Execute needs a participant,
// so one of the transaction's own branches must then be prepared even if it only read.
func (t *transaction) hasOnlyEvents() bool {
	return len(t.root.work.events) > 0 && len(t.root.work.operations) == 0 && len(t.root.work.numbers) == 0
}

func (t *transaction) lacksABranch() *Error {
	if t.hasOnlyEvents() && len(t.branches) == 0 && t.child == "" {
		return newError(ErrMisuse, "NO_BRANCH", "the transaction has events and nothing else; use a database or a participant in it")
	}
	return nil
}

// prepare prepares all branches concurrently, and returns the operation for each participant. Only readers keep their
// connections. The first list of branches ends with treeText, if there is room for it.
func (t *transaction) prepare(treeText string) (map[string][]byte, *Error) {
	if err := t.lacksABranch(); err != nil {
		return nil, err
	}
	for _, b := range t.branches {
		if err := b.countIfWriter(true); err != nil {
			return nil, err
		}
	}
	isForced := t.hasOnlyEvents() && !slices.ContainsFunc(t.branches, func(b *branch) bool { return b.hasWritten })
	ctx, cancel := t.graced()
	defer cancel()
	failures := make([]*Error, len(t.branches))
	var steps sync.WaitGroup
	for i, b := range t.branches {
		step := func() {
			if failures[i] = b.identify(ctx); failures[i] == nil {
				failures[i] = b.session.prepare(ctx, b.hasWritten || isForced && i == 0)
			}
			if failures[i] == nil && !b.isReader {
				b.giveBack(ctx)
			}
		}
		if i == len(t.branches)-1 {
			step()
		} else {
			steps.Go(step)
		}
	}
	steps.Wait()
	// The most serious failure is reported. A cancelled statement precedes other aborts, because it may mean a deadlock.
	for _, matters := range []func(error) bool{isOfKind(errPartial), isOfKind(ErrMisuse), isOfKind(ErrSetup), isCancelled, isOfKind(ErrAborted)} {
		for i, failure := range failures {
			if failure != nil && matters(failure) {
				return nil, t.branches[i].stepFailed(failure)
			}
		}
	}
	if err := cmp.Or(cmp.Or(failures...), t.interruption(nil)); err != nil {
		return nil, err
	}
	operations, err := t.root.work.branches(t.stamp, t.branches, treeText)
	if err == nil && t.key != "" {
		attachKey(operations, t.covenant.keysIn, t.key)
	}
	if err != nil {
		return nil, newError(ErrMisuse, "TOO_LARGE", "%v", err)
	}
	return operations, nil
}

func (t *transaction) execute(ctx context.Context, operations map[string][]byte) *Error {
	t.sent, t.namesLog = slices.Sorted(maps.Keys(operations)), len(operations) > len(t.root.work.operations)
	calling, cancel := context.WithTimeout(ctx, t.covenant.callTimeout)
	defer cancel()
	t.isHandedOver = true
	view, err := t.covenant.client.Execute(calling, client.Transaction{
		ID: t.id, Created: time.UnixMilli(t.created), Branches: operations, Events: t.root.work.events, WaitUntilCompleted: true,
	})
	if notRun := t.notRun(ctx, err); notRun != nil {
		t.isHandedOver, t.sent = false, nil
		return unlessHalfDone(notRun)
	}
	if view == nil {
		return t.unknown(err).from(ctx.Err())
	}
	verdict := t.judge(view)
	if verdict != nil && verdict.Kind == ErrAborted {
		t.isHandedOver = false
		if verdict.Code == "DEADLOCK" {
			detail := strings.TrimPrefix(view.GetReason().GetDetail(), "DEADLOCK: ")
			deadlock, _ := t.askForDeadlock(ctx)
			return victimOf(cmp.Or(deadlock, &wire.Deadlock{Description: detail}))
		}
		return unlessHalfDone(verdict)
	}
	return verdict
}

// unlessHalfDone returns the error of a run that is rolled back, unless its code says that a part of the work may remain.
func unlessHalfDone(aborted *Error) *Error {
	switch aborted.Code {
	case "BRANCH_NOT_PREPARED":
		return newError(ErrHeuristic, aborted.Code, "a branch was finished manually before the vote, and may have committed; %s", aborted.Message)
	case "KEY_UNCONFIRMED":
		return newError(ErrUnknown, "KEY_IN_USE", "%s: %s", aborted.Code, aborted.Message)
	case keyLost:
		return newError(ErrHeuristic, keyLost, "an earlier run with this key may be half done, so do not repeat it yet; %s", aborted.Message)
	}
	return aborted
}

// notRun is nil unless the error proves that no send of Execute ran.
func (t *transaction) notRun(ctx context.Context, err error) *Error {
	if refusal, ok := errors.AsType[*client.Refusal](err); ok {
		if refusal.Reason == "OTHER_LOG" || refusal.Reason == "NOT_RUN" {
			t.covenant.directory.forget()
		}
		return newError(ErrAborted, refusal.Reason, "the coordinator ran nothing: %s", refusal.Message).from(refusal)
	}
	if errors.Is(err, client.ErrInvalid) {
		return newError(ErrMisuse, "TOO_LARGE", "%v", err)
	}
	if errors.Is(err, client.ErrNeverSent) || errors.Is(err, client.ErrWrongServer) {
		return newError(ErrAborted, "COORDINATOR_UNREACHABLE", "%v", err).from(ctx.Err())
	}
	return nil
}

// judge returns the error for the coordinator's answer. After a commit it returns nil, and sets pending.
func (t *transaction) judge(view *covenantv1.Transaction) *Error {
	verdict := client.Verdict(view)
	switch {
	case errors.Is(verdict, ErrHeuristic):
		return newError(ErrHeuristic, "HEURISTIC", "%v", verdict)
	case errors.Is(verdict, ErrUnknown):
		return t.unknown(verdict)
	case t.namesLog && hexOf(view.GetXid().GetLineageHigh(), view.GetXid().GetLineageLow()) != t.log:
		return t.unknown(errors.New("the answer came from another log than the one that the branches name"))
	case verdict != nil:
		return newError(ErrAborted, view.GetReason().GetCode(), "the transaction was %v", verdict)
	}
	t.pending = client.Pending(view)
	return nil
}

func (t *transaction) unknown(why error) *Error {
	return newError(ErrUnknown, "UNKNOWN", "the transaction may have committed, or may still commit (%v); `covenant tx get %s` tells the outcome, once it is decided", why, t.id)
}

// confirm returns the result of a run whose outcome was unknown, after a later run found the key used by that run. It asks the
// coordinator too, which may know that a branch is pending or was decided manually.
func (t *transaction) confirm(ctx context.Context) (Result, error) {
	t.pending = slices.Clone(t.sent)
	if len(t.sent) == 0 {
		return Result{TransactionID: t.id}, nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), confirmTimeout)
	defer cancel()
	view, _ := t.covenant.client.Get(ctx, t.id, time.Time{}) // Without an answer, the key is the proof.
	switch verdict := t.judge(view); {
	case verdict == nil || verdict.Kind == ErrUnknown:
		// The key is visible in its database, so that database is not pending, even if its agent has not reported the commit yet.
		if t.pending = slices.DeleteFunc(t.pending, func(name string) bool { return name == t.covenant.keysIn }); len(t.pending) == 0 {
			t.pending = nil
		}
		return Result{t.id, t.pending}, nil
	case verdict.Kind == ErrAborted:
		return Result{TransactionID: t.id}, newError(ErrHeuristic, "HEURISTIC", "the transaction was aborted, but the branch with its key has committed; `covenant tx show %s` shows it", t.id).of(t.id)
	default:
		return Result{TransactionID: t.id}, verdict.of(t.id)
	}
}

// remainingDoubt is for a run whose outcome was unknown, after a later run claimed its key and failed. It returns ErrUnknown,
// unless the run sent no Execute or the coordinator says that it was aborted.
func (t *transaction) remainingDoubt(ctx context.Context) *Error {
	if len(t.sent) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), confirmTimeout)
	defer cancel()
	view, _ := t.covenant.client.Get(ctx, t.id, time.Time{}) // Without an answer, the doubt remains.
	if verdict := t.judge(view); verdict != nil && verdict.Kind == ErrAborted {
		return nil
	}
	return t.unknown(errors.New("a later run found the key free and failed, but the key's database may have lost this commit")).of(t.id)
}

// cleanUp returns every connection, and rolls back unless isHandedOver is set. It ignores the end of the application's context.
func (t *transaction) cleanUp() {
	t.mu.Lock()
	t.hasEnded = true
	branches, isVictim := t.branches, weight(t.failure) == weightOfDeadlock
	isAbandoned := t.hasCalled && t.child == "" && len(t.sent) == 0 && !t.isTest
	t.mu.Unlock()
	t.cancel(nil)
	undo := !t.isHandedOver
	if undo {
		released := t.release(t.root.work)
		if isAbandoned {
			// Only the coordinator can find the branches of a receipt that was lost.
			t.covenant.inBackground(released, t.id, abandonTimeout, func(ctx context.Context) error { return wire.CallsOf(t.covenant.client).AbandonTransaction(ctx, t.id) })
		}
		if isAbandoned || isVictim || t.isTest {
			// Other transactions should get their locks before this one runs again.
			defer released.Wait()
		}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.ctx), cleanUpTimeout)
	defer cancel()
	if endAll(ctx, branches, undo); t.isTest && t.child == "" {
		t.endInTest(ctx)
	}
}
