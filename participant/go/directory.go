package covenant

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc/metadata"

	"covenant.example/covenant.git/participant/go/client"
	"covenant.example/covenant.git/participant/go/internal/answerheader"
	"covenant.example/covenant.git/participant/go/internal/wire"
)

const (
	// renewalPause is how long an answer stays fresh, and the pause after a question that got none. It is short, because somebody
	// may set the coordinator's clock.
	renewalPause = 5 * time.Second
	// renewalLead is how long before the end of that pause a use of the answer renews it in the background.
	renewalLead = 2 * time.Second
	// renewalTimeout is how long a renewal may take before the old answer is used.
	renewalTimeout = time.Second
	// guessTimeout is how long a transaction that may never need the coordinator waits for a first answer.
	guessTimeout = 2 * time.Second
)

// An entry is one answer of GetDatabase.
type entry struct {
	log, identity string
	// thenMs is the coordinator's time in the answer, which arrived at the local time received.
	thenMs            int64
	received, renewAt time.Time
	// role is the OID of the agent's role in PostgreSQL. It is empty unless the agent wants attestations.
	role string
}

// nowMs is the coordinator's time. The local wall clock is never used, because it may be far off.
func (e entry) nowMs() int64 {
	return e.msAt(time.Now())
}

func (e entry) msAt(moment time.Time) int64 {
	return e.thenMs + moment.Sub(e.received).Milliseconds()
}

// withoutCoordinator stands in for an answer, with the local time. A transaction with this entry is never prepared.
func withoutCoordinator() entry {
	now := time.Now()
	return entry{log: noLog, thenMs: now.UnixMilli(), received: now}
}

// A directory caches what the coordinator says about each database.
type directory struct {
	client  *client.Client
	timeout time.Duration

	mu      sync.Mutex
	entries map[string]entry
	// guessAgainAt is when guess may wait again. It is zero unless the last guess could not reach the coordinator.
	guessAgainAt time.Time
	// attestAgainAt has the end of the pause for each database that has refused to show the agent's low-water marks.
	attestAgainAt map[string]time.Time
}

// known is the name of the database with the newest answer, if there is one.
func (d *directory) known() (newest string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for name, one := range d.entries {
		if newest == "" || one.received.After(d.entries[newest].received) {
			newest = name
		}
	}
	return newest
}

// identityOf is empty unless there is an answer for the database.
func (d *directory) identityOf(database string) string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.entries[database].identity
}

// guess returns the newest cached entry, or waits up to wait for a first one. Without an answer it returns withoutCoordinator.
func (d *directory) guess(ctx context.Context, database string, wait time.Duration) entry {
	known := d.known()
	if old, isKnown, isDue := d.cached(known); isKnown {
		if isDue {
			go d.renew(known, old)
		}
		return old
	}
	if !d.mayGuess() {
		return withoutCoordinator()
	}
	// The call outlasts a shorter wait, so that its answer serves the next transaction.
	answer := make(chan entry, 1)
	go func() {
		found, err := d.ask(context.Background(), database, min(guessTimeout, d.timeout))
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.guessAgainAt = (time.Time{}); err != nil {
			if found = withoutCoordinator(); err.Kind == ErrAborted {
				d.guessAgainAt = time.Now().Add(renewalPause)
			}
		}
		answer <- found
	}()
	select {
	case found := <-answer:
		return found
	case <-ctx.Done():
	case <-time.After(wait):
	}
	return withoutCoordinator()
}

// mayGuess reports whether guess may wait for the coordinator. After a guess that got no answer, only one at a time may.
func (d *directory) mayGuess() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Now().Before(d.guessAgainAt) {
		return false
	}
	if !d.guessAgainAt.IsZero() {
		d.guessAgainAt = time.Now().Add(guessTimeout)
	}
	return true
}

// forget drops all answers. They name the same log, so whatever has outdated one has probably outdated the others.
func (d *directory) forget() {
	d.mu.Lock()
	defer d.mu.Unlock()
	clear(d.entries)
}

// cached returns the answer for a database. If isDue is set, this caller must renew it, and no other is told to for a while.
func (d *directory) cached(database string) (old entry, isKnown, isDue bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	old, isKnown = d.entries[database]
	if isDue = isKnown && time.Until(old.renewAt) < renewalLead; isDue {
		paused := old
		paused.renewAt = time.Now().Add(renewalPause)
		d.entries[database] = paused
	}
	return old, isKnown, isDue
}

func (d *directory) lookUp(ctx context.Context, database string) (entry, *Error) {
	old, isKnown, isDue := d.cached(database)
	if !isKnown {
		return d.ask(ctx, database, d.timeout)
	}
	if isDue && time.Now().Before(old.renewAt) {
		// The answer is still fresh, so the transaction need not wait for the new one.
		go d.renew(database, old)
	} else if isDue {
		if fresh, err := d.ask(ctx, database, renewalTimeout); err == nil {
			return fresh, nil
		}
	}
	return old, nil
}

// renew stores a new answer only if old is still cached. If forget has dropped old meanwhile, the new one may be outdated too.
func (d *directory) renew(database string, old entry) {
	fresh, err := d.fetch(context.Background(), database, renewalTimeout)
	d.mu.Lock()
	defer d.mu.Unlock()
	if err == nil && d.entries[database].received.Equal(old.received) {
		d.entries[database] = fresh
	}
}

func (d *directory) ask(ctx context.Context, database string, timeout time.Duration) (entry, *Error) {
	fresh, err := d.fetch(ctx, database, timeout)
	if err == nil {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.entries[database] = fresh
	}
	return fresh, err
}

func (d *directory) fetch(ctx context.Context, database string, timeout time.Duration) (entry, *Error) {
	asking, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var header metadata.MD
	answer, err := wire.CallsOf(d.client).GetDatabase(answerheader.Into(asking, &header), database)
	if refusal, ok := errors.AsType[*client.Refusal](err); ok && !refusal.IsTransient() {
		return entry{}, newError(ErrSetup, refusal.Reason, "%s", refusal.Message).from(refusal)
	} else if errors.Is(err, client.ErrWrongServer) {
		return entry{}, newError(ErrSetup, "WRONG_SERVER", "%v", err)
	} else if err != nil {
		return entry{}, newError(ErrAborted, "COORDINATOR_UNREACHABLE", "the coordinator could not be asked about %s, so nothing took effect: %v", database, err).from(ctx.Err())
	}
	now := time.Now()
	return entry{
		log:      hexOf(answer.GetLog().GetHigh(), answer.GetLog().GetLow()),
		identity: hexOf(answer.GetIdentity().GetHigh(), answer.GetIdentity().GetLow()),
		thenMs:   answer.GetNow().AsTime().UnixMilli(),
		received: now,
		renewAt:  now.Add(renewalPause),
		role:     roleIn(header),
	}, nil
}

// lookUpIn returns an answer that names the given log. It asks once more if the cached one names another, and then fails.
func (d *directory) lookUpIn(ctx context.Context, database, log string) (entry, *Error) {
	for range 2 {
		if found, err := d.lookUp(ctx, database); err != nil || found.log == log {
			return found, err
		}
		d.forget()
	}
	return entry{}, newError(ErrAborted, "OTHER_LOG", "the transaction names another log than the coordinator's; give all of its services the same coordinator")
}
