package covenant

import (
	"context"
	"testing"
	"time"
)

// lookUpAt uses the answer about orders as if it were of that age.
func (s *shop) lookUpAt(ctx context.Context, age time.Duration) entry {
	d := s.directory
	d.mu.Lock()
	if old, isKnown := d.entries["orders"]; isKnown {
		old.renewAt = time.Now().Add(renewalPause - age)
		d.entries["orders"] = old
	}
	d.mu.Unlock()
	found, failure := d.lookUp(ctx, "orders")
	if failure != nil {
		s.t.Fatal(failure)
	}
	return found
}

func TestAnAnswerInUseIsRenewedInTheBackground(t *testing.T) {
	s := newShop(t)
	first := s.lookUpAt(t.Context(), 0)
	// No question can be asked with this context.
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	eventually(t, "the answer is renewed", func() bool { return s.lookUpAt(ended, 3*time.Second).received.After(first.received) })
}

func TestAnOldAnswerIsRenewedBeforeItsUse(t *testing.T) {
	s := newShop(t)
	s.lookUpAt(t.Context(), 0)
	// On a busy machine a renewal may take too long, so it is repeated.
	eventually(t, "a caller gets a new answer", func() bool {
		asked := time.Now()
		return s.lookUpAt(t.Context(), renewalPause).received.After(asked)
	})
}

func TestARenewalDoesNotBringBackADroppedAnswer(t *testing.T) {
	s := newShop(t)
	dropped := s.lookUpAt(t.Context(), 0)
	s.directory.forget()
	s.directory.renew("orders", dropped)
	equal(t, s.directory.known(), "")

	newer := s.lookUpAt(t.Context(), 0)
	s.directory.renew("orders", dropped)
	equal(t, s.lookUpAt(t.Context(), 0).received, newer.received)
}
