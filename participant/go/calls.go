package covenant

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"covenant.example/covenant.git/participant/go/covenantv1"
	"covenant.example/covenant.git/participant/go/internal/testmode"
	"covenant.example/covenant.git/participant/go/internal/wire"
)

// A call is one request to another service. Only the first accept or drop of it has an effect.
type call struct {
	scope         *scope
	child, target string
	// hasEnded is guarded by the transaction's mu.
	hasEnded bool
}

func (s *scope) openCall(target string) (*call, *Error) {
	if err := s.becomeGlobal(); err != nil {
		return nil, err
	}
	if err := s.locked(func() *Error {
		s.openCalls++
		s.transaction.hasCalled = true
		return nil
	}); err != nil {
		return nil, err
	}
	return &call{scope: s, child: randomHex(16), target: target}, nil
}

// accept adds the service's work, after a complete and successful response.
func (c *call) accept(headers []string) *Error {
	t, receipt := c.scope.transaction, readReceipt(strings.Join(headers, ","), c.child)
	t.mu.Lock()
	defer t.mu.Unlock()
	if !c.end() {
		return nil
	}
	err := t.check()
	if err == nil && c.scope.isAborted() {
		err = c.scope.abortedAlready()
	}
	if err != nil {
		t.releaseReceipt(receipt)
		return err
	}
	if receipt == nil {
		what := "a receipt that is malformed or another call's"
		if len(headers) == 0 {
			what = "no receipt"
		}
		t.failure = newError(ErrAborted, "RECEIPT_MISSING", "a service answered with %s; give it Covenant's middleware, and let proxies pass the header %s", what, receiptHeader).of(t.id)
	} else if err := c.scope.add(func(w *work) error { return w.addReceipt(receipt, t.stamp) }); err != nil {
		t.failure = newError(ErrAborted, "RECEIPT_REFUSED", "%v", err).of(t.id)
	} else {
		c.scope.tree.adoptCall(c.target, receipt.GetTree())
	}
	return t.failure
}

// drop leaves the service's work out. With a nil failure, the transaction can go on and call again.
func (c *call) drop(headers []string, failure *Error) {
	t := c.scope.transaction
	t.mu.Lock()
	defer t.mu.Unlock()
	if c.end() {
		t.hasFailedCall = true
		t.releaseReceipt(readReceipt(strings.Join(headers, ","), c.child))
		if failure != nil && t.failure == nil && !c.scope.isAborted() {
			t.failure = failure.of(t.id)
		}
	}
}

func (c *call) end() (isFirst bool) {
	if isFirst = !c.hasEnded; isFirst {
		c.hasEnded = true
		c.scope.openCalls--
	}
	return isFirst
}

// releaseReceipt has the branches of a receipt rolled back. The receipt may be nil.
func (t *transaction) releaseReceipt(receipt *wire.Receipt) {
	dropped := newWork()
	_ = dropped.addReceipt(receipt, t.stamp) // addReceipt adds the branches before anything can fail.
	t.release(dropped)
}

// join begins a called service's part of its caller's transaction.
func (c *Covenant) join(ctx context.Context, headers []string) (*transaction, *Error) {
	whole, child, ok := readContext(strings.Join(headers, ","))
	if !ok {
		return nil, newError(ErrMisuse, "BAD_CONTEXT", "the header %s is malformed", contextHeader)
	}
	if duration := whole.deadline - whole.created; duration <= 0 || duration > MaxTimeout.Milliseconds() {
		return nil, newError(ErrMisuse, "BAD_CONTEXT", "the context lasts %d ms; give more than 0 and at most %d", duration, MaxTimeout.Milliseconds())
	}
	found, err := withoutCoordinator(), (*Error)(nil)
	if !testmode.IsOn() {
		found, err = c.directory.lookUpIn(ctx, c.anyDatabase(), whole.log)
	}
	if err != nil {
		return nil, err
	}
	leftMs := whole.deadline - found.nowMs()
	// The two clocks are estimates of the same one, so they differ by far less than this margin.
	if leftMs > 2*MaxTimeout.Milliseconds() {
		return nil, newError(ErrMisuse, "BAD_CONTEXT", "the context begins in the future")
	}
	t := c.newTransaction(ctx, whole)
	t.child = child
	t.isGlobal.Store(true)
	t.endAt(time.Now().Add(time.Duration(max(0, leftMs)) * time.Millisecond))
	if err := t.goesOn(); err != nil {
		t.cancel(nil)
		return nil, err
	}
	return t, nil
}

// isCallersFault reports whether join has refused the context itself.
func isCallersFault(err *Error) bool {
	return err.Code == "BAD_CONTEXT" || err.Code == "OTHER_LOG" || err.Code == "DEADLINE_EXCEEDED"
}

// receipt prepares a called service's part, and returns the header that lists its work. The caller must set isHandedOver before
// that header can be sent.
func (t *transaction) receipt() (string, *Error) {
	if err := t.seal(); err != nil {
		return "", err
	}
	if t.isTest {
		if err := t.park(); err != nil {
			return "", err
		}
	}
	operations, failure := t.prepare("")
	if failure != nil {
		return "", failure
	}
	receipt := &wire.Receipt{Child: t.child, Events: t.root.work.events, Tree: t.root.tree.forReceipt()}
	for _, participant := range slices.Sorted(maps.Keys(operations)) {
		receipt.Branches = append(receipt.Branches, &covenantv1.Branch{Participant: participant, Operation: operations[participant]})
	}
	header, err := writeReceipt(receipt)
	if err != nil {
		// The tree is only for operators, so it is left out if the receipt is too large with it.
		receipt.Tree = nil
		header, err = writeReceipt(receipt)
	}
	if err != nil {
		return "", newError(ErrMisuse, "TOO_LARGE", "%v", err)
	}
	return header, nil
}

// refusal logs why a request failed. The text for the response has only the code, because the message may quote data.
func (c *Covenant) refusal(ctx context.Context, err *Error) string {
	c.log.WarnContext(ctx, "covenant: a request in a transaction is refused", "error", err)
	return "covenant: " + err.Code
}
