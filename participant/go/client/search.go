package client

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/connectivity"

	"covenant.example/covenant.git/participant/go/internal/backoff"
)

const (
	// connectTimeout is how long a search waits for silent servers, and ownerWait how long once a standby has answered.
	connectTimeout = 3 * time.Second
	ownerWait      = 2 * time.Second
	searchRound    = 50 * time.Millisecond
	// spareConnections is how many more connections a search may open to the only URL, which may be a balancer's.
	spareConnections = 4
	watchPeriod      = time.Second
	// doubtAfter is how long a server may be silent before the client looks for another one.
	doubtAfter = 500 * time.Millisecond
)

type finding struct {
	conn *connection
	role role
	err  error
}

// A search asks all members at once, because a frozen one still accepts TCP.
type search struct {
	link     *link
	end      context.CancelFunc
	findings chan finding
	// running counts the goroutines, and unanswered the names and connections that have no first answer yet.
	running, unanswered sync.WaitGroup
}

func resolve(ctx context.Context, target string) ([]netip.Addr, string, error) {
	host, port, err := net.SplitHostPort(target)
	if err != nil {
		return nil, "", err
	}
	addresses, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	for i := range addresses {
		addresses[i] = addresses[i].Unmap()
	}
	slices.SortFunc(addresses, netip.Addr.Compare)
	return slices.Compact(addresses), port, err
}

// areSeveralMachines counts one address of each family as one machine, as for localhost.
func areSeveralMachines(addresses []netip.Addr) bool {
	return len(addresses) > 2 || len(addresses) == 2 && addresses[0].Is4() == addresses[1].Is4()
}

// patience is how long a silent connection is waited for. A coordinator without known standbys is probably only slow.
// The jitter keeps several clients from falling into step with a balancer's round robin.
func (l *link) patience(alone time.Duration) time.Duration {
	if l.isCluster.Load() {
		return searchRound/2 + rand.N(searchRound/2)
	}
	return alone
}

// find connects to the owner, or else to a standby, whose refusal names the owner.
func (l *link) find(ctx context.Context) finding {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	s, wasCluster := &search{link: l, end: cancel, findings: make(chan finding)}, l.isCluster.Load()
	spares := 0
	if len(l.targets) == 1 {
		spares = spareConnections
	}
	for _, target := range l.targets {
		s.askAll(ctx, target, spares)
	}
	if hint := l.hint.Load(); hint != nil && !slices.Contains(l.targets, *hint) {
		s.askAll(ctx, *hint, 0)
	}
	go func() {
		// Asking the same standbys again is cheaper than a new search. The first one hurries on to get a hint.
		if s.unanswered.Wait(); wasCluster {
			backoff.Sleep(ctx, spareConnections*searchRound)
		}
		cancel()
	}()
	go func() {
		s.running.Wait()
		close(s.findings)
	}()
	best := finding{err: errors.New("its names have no address")}
	for other := range s.findings {
		if other.rank() >= best.rank() {
			best, other = other, best
		}
		if other.conn != nil {
			other.conn.retire()
		}
	}
	return best
}

func (f finding) rank() int {
	switch {
	case f.role == owner:
		return 3
	case f.conn != nil:
		return 2
	case refusalIn(f.err) != nil:
		return 1
	}
	return 0
}

func (s *search) askAll(ctx context.Context, target string, spares int) {
	s.unanswered.Add(1)
	s.running.Go(func() {
		defer s.unanswered.Done()
		addresses, port, err := resolve(ctx, target)
		switch {
		case err != nil:
			s.findings <- finding{err: err}
		case s.link.isCluster.Load() || areSeveralMachines(addresses):
			s.link.isCluster.Store(true)
			for _, address := range addresses {
				s.ask(ctx, target, net.JoinHostPort(address.String(), port), spares/len(addresses))
			}
		default:
			s.ask(ctx, target, target, spares)
		}
	})
}

// ask opens a connection, and a spare one unless the owner answers soon, because a balancer may pass that to another member.
func (s *search) ask(ctx context.Context, name, address string, spares int) {
	askAgain := sync.OnceFunc(func() {
		if spares > 0 && ctx.Err() == nil {
			s.ask(ctx, name, address, spares-1)
		}
	})
	s.unanswered.Add(1)
	s.running.Go(func() {
		defer time.AfterFunc(s.link.patience(doubtAfter), askAgain).Stop()
		conn, role, err := dial(ctx, name, address, s.link.files.current())
		switch role {
		case owner:
			s.end()
		case standby:
			s.link.isCluster.Store(true)
			defer time.AfterFunc(ownerWait, s.end).Stop()
		}
		askAgain()
		s.unanswered.Done()
		for role == standby && backoff.Sleep(ctx, searchRound/2) {
			// A standby may close its connections when it takes over, and then only a new search finds it.
			if role, _ = conn.probe(ctx); role != standby {
				s.end()
			}
		}
		s.findings <- finding{conn, role, err}
	})
}

// watch runs as long as the connection. A frozen owner closes nothing, so only asking shows that it was replaced.
func (l *link) watch(conn *connection) {
	open, closed := context.WithCancel(context.Background())
	go func() {
		conn.channel.WaitForStateChange(open, connectivity.Ready)
		closed()
	}()
	for backoff.Sleep(open, watchPeriod) {
		l.check(open, conn)
	}
}

// check searches while the server is silent, and once if it is a standby. It cuts the connection only for an owner.
func (l *link) check(ctx context.Context, conn *connection) {
	doubted, trust := context.WithCancel(ctx)
	defer trust()
	silent, answered := context.WithCancel(ctx)
	go func() {
		defer answered()
		if role, _ := conn.probe(ctx); role != standby {
			trust()
		}
	}()
	for ok := backoff.Sleep(doubted, doubtAfter); ok; ok = backoff.Sleep(silent, searchRound/2) {
		found := l.find(doubted)
		// The owner may be the same server, which was only slow. No address tells, but then the older question is answered too.
		if found.role == owner && backoff.Sleep(doubted, l.patience(connectTimeout)) {
			l.replace(found.conn, false)
			conn.cut()
			return
		}
		if found.conn != nil {
			found.conn.retire()
		}
	}
}
