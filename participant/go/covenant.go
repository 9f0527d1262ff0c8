// Package covenant runs one transaction over your own PostgreSQL, MySQL and MariaDB databases, and over other services.
//
// Give the handles from [Covenant.DB] or [Covenant.Pgx] to your code in place of your pools. Their statements join the
// transaction of [Covenant.Run], and work as before outside one. The application keeps no log and needs no recovery code,
// because the coordinator's agents finish every branch that it leaves behind.
package covenant

//go:generate buf generate
//go:generate cp ../outbox/sql/outbox.sql inbox/outbox.sql
//go:generate sh -c "cd ../../proto && LC_ALL=C sha256sum covenant/v1/*.proto >../participant/go/testdata/proto.sha256"

import (
	"cmp"
	"context"
	"database/sql"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"covenant.example/covenant.git/participant/go/client"
	"covenant.example/covenant.git/participant/go/internal/bounds"
	"covenant.example/covenant.git/participant/go/internal/testmode"
	"covenant.example/covenant.git/participant/go/internal/wire"
)

const (
	// releaseTimeout is how long ReleaseBranches is tried, and how long anybody waits for it or for AbandonTransaction.
	releaseTimeout = time.Second
	// abandonTimeout is how long AbandonTransaction is tried. It outlasts a takeover from a frozen owner.
	abandonTimeout = 10 * time.Second
	// maxReleases limits the requests that inBackground waits for. Beyond it, the agents' sweeps must roll the branches back.
	maxReleases = 256
)

// Config names the coordinator and the databases.
type Config struct {
	// Coordinator is http://HOST:PORT or https://HOST:PORT, or a cluster's addresses with commas between them.
	Coordinator string
	// Databases has your pool for each database, under the name of that database's agent.
	Databases map[string]Pool
	// KeysIn names the database that stores the keys of [Covenant.Run]. All replicas must name the same one.
	KeysIn string
	// Credentials are used with https. They default to the environment.
	Credentials client.Credentials
	// CallTimeout is how long a call to the coordinator is repeated. The default is [client.DefaultTimeout].
	CallTimeout time.Duration
	// Logger defaults to [slog.Default].
	Logger *slog.Logger
}

// A Covenant runs transactions over the application's own databases. Make one for the process; goroutines may share it.
type Covenant struct {
	client      *client.Client
	directory   *directory
	pools       map[string]Pool
	names       []string
	keysIn      string
	callTimeout time.Duration
	log         *slog.Logger
	// releases has one element for each request that inBackground is waiting for.
	releases chan struct{}
	closing  sync.Once
	// warnings has the subjects that were warned of. Each is logged only once.
	warnings sync.Map
	// openBlocks counts the blocks and handlers that are running in a transaction of this Covenant.
	openBlocks atomic.Int64

	mu      sync.Mutex
	handles map[string]*sql.DB
	// reported has the time of the last report about each database.
	reported map[string]time.Time
}

// New checks the configuration. Nothing is sent before the first transaction.
func New(config Config) (*Covenant, error) {
	names := slices.Sorted(maps.Keys(config.Databases))
	if len(names) == 0 {
		return nil, newError(ErrSetup, "BAD_ARGUMENT", "there is no database; give at least one, or use the package client")
	}
	for _, name := range names {
		if err := bounds.ID("a database's name", name); err != nil {
			return nil, newError(ErrSetup, "BAD_ARGUMENT", "%v", err)
		}
		if pool := config.Databases[name]; pool.sql == nil && pool.pgx == nil {
			return nil, newError(ErrSetup, "BAD_ARGUMENT", "the pool for %s is nil; give one with Postgres, MySQL or Pgx", name)
		}
	}
	if config.KeysIn != "" && !slices.Contains(names, config.KeysIn) {
		return nil, newError(ErrSetup, "BAD_ARGUMENT", "KeysIn is %q; give one of %s", config.KeysIn, strings.Join(names, ", "))
	}
	pools := slices.Collect(maps.Values(config.Databases))
	caller, err := client.New(client.Config{Coordinator: config.Coordinator, Credentials: config.Credentials, Timeout: config.CallTimeout, Logger: config.Logger})
	if err != nil && testmode.IsOn() {
		caller, err = client.New(client.Config{Coordinator: noCoordinator})
	}
	if err != nil {
		return nil, newError(ErrSetup, "BAD_ARGUMENT", "%v", err).from(err)
	}
	timeout := cmp.Or(config.CallTimeout, client.DefaultTimeout)
	c := &Covenant{
		client:      caller,
		directory:   &directory{client: caller, timeout: timeout, entries: map[string]entry{}, attestAgainAt: map[string]time.Time{}},
		pools:       inUse(config.Databases),
		names:       names,
		keysIn:      config.KeysIn,
		callTimeout: timeout,
		log:         cmp.Or(config.Logger, slog.Default()),
		releases:    make(chan struct{}, maxReleases),
		handles:     map[string]*sql.DB{},
		reported:    map[string]time.Time{},
	}
	if slices.ContainsFunc(pools, func(pool Pool) bool { return pool.pgx != nil }) && !canBindLargeObjects() {
		c.log.Warn("covenant: " + noLargeObjects)
	}
	return c, nil
}

// Client returns the client of the same coordinator, for outcomes, sagas and events.
func (c *Covenant) Client() *client.Client {
	return c.client
}

// Close waits for the calls in the background, and closes the connection to the coordinator. Your pools stay open.
func (c *Covenant) Close() {
	c.closing.Do(func() {
		for range maxReleases {
			c.releases <- struct{}{}
		}
		c.client.Close()
		c.mu.Lock()
		handles := slices.Collect(maps.Values(c.handles))
		c.mu.Unlock()
		for _, handle := range handles {
			_ = handle.Close() // Its driver has no error.
		}
	})
}

// anyDatabase is a database to ask about when only the coordinator's log and time are needed.
func (c *Covenant) anyDatabase() string {
	return cmp.Or(c.directory.known(), c.keysIn, c.names[0])
}

// release asks the agents, in the background, to roll back other services' branches. The caller may wait for the answers.
func (t *transaction) release(dropped *work) *sync.WaitGroup {
	c, calls := t.covenant, &sync.WaitGroup{}
	if len(dropped.numbers) == 0 {
		// The transaction may not have its stamp yet.
		return calls
	}
	if t.isTest {
		calls.Go(func() { endAll(context.Background(), unpark(t.id, dropped), true) })
		return calls
	}
	for _, lists := range dropped.listsToRelease(t.stamp) {
		c.inBackground(calls, t.id, releaseTimeout, func(ctx context.Context) error {
			return wire.CallsOf(c.client).ReleaseBranches(ctx, &wire.ReleaseBranchesRequest{TransactionId: t.id, Branches: lists})
		})
	}
	return calls
}

// inBackground sends a request that only frees locks earlier, so it is left out if too many are under way. The request may take
// up to limit, but calls waits for it for at most releaseTimeout.
func (c *Covenant) inBackground(calls *sync.WaitGroup, id string, limit time.Duration, send func(context.Context) error) {
	select {
	case c.releases <- struct{}{}:
	default:
		return
	}
	calls.Add(1)
	done := sync.OnceFunc(func() {
		<-c.releases
		calls.Done()
	})
	go func() {
		defer done()
		defer time.AfterFunc(releaseTimeout, done).Stop()
		ctx, cancel := context.WithTimeout(context.Background(), limit)
		defer cancel()
		if err := send(ctx); err != nil {
			c.log.Warn("covenant: branches may stay prepared until their deadline", "transaction_id", id, "error", err)
		}
	}()
}
