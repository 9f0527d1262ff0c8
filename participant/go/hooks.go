package covenant

import (
	"context"
	"database/sql"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5/pgxpool"
)

// This file finds out whether a pool's hooks would set a connection up differently for another context, and how.

const (
	maxHookKeys = 64

	pgIsPlain = `SELECT (current_user = session_user AND NOT EXISTS (SELECT FROM unnest($1::text[]) name WHERE current_setting(name, true) <> '')
AND NOT EXISTS (SELECT FROM pg_settings WHERE source = 'session' AND name !~ '^(transaction_|` + notCompared + `)'))::text`
	myIsPlain = `SELECT IF(@@session.time_zone = @@global.time_zone AND IFNULL(CURRENT_ROLE(), 'NONE') = 'NONE' AND EXISTS (SELECT 1
FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = 'covenant_identity') AND COALESCE(`
)

// hookKeys are the context keys whose values a pool has asked for while it handed out a connection.
type hookKeys struct {
	mu   sync.Mutex
	keys []any
	// further counts the extra connections that makeRoom allows now, and limit is the pool's own limit meanwhile.
	further, limit int
	// haveChosen says that the hooks were seen to give two contexts different settings.
	haveChosen atomic.Bool
}

// A poolContext has the values of the context with which the application would have taken its connection.
type poolContext struct {
	context.Context
	values context.Context
	asked  *hookKeys
}

func (c poolContext) Value(key any) any {
	// The package context finds a parent's cancellation through Value, and that must come from Context.
	if own, ok := c.Context.Value(key).(context.Context); ok {
		return own
	}
	c.asked.mu.Lock()
	if key != nil && len(c.asked.keys) < maxHookKeys && reflect.ValueOf(key).Comparable() && !slices.Contains(c.asked.keys, key) {
		c.asked.keys = append(c.asked.keys, key)
	}
	c.asked.mu.Unlock()
	return c.values.Value(key)
}

func (h *hookKeys) all() []any {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.keys
}

// frozen returns ctx with its current values of those keys fixed, because the context of a framework such as gin can change.
func (h *hookKeys) frozen(ctx context.Context) context.Context {
	for _, key := range h.all() {
		ctx = context.WithValue(ctx, key, ctx.Value(key))
	}
	return ctx
}

// areAlike reports whether the hooks would read the same from both contexts.
func (h *hookKeys) areAlike(one, other context.Context) bool {
	return !slices.ContainsFunc(h.all(), func(key any) bool {
		a, b := one.Value(key), other.Value(key)
		if a == nil && b == nil || isBookkeeping(a) || isBookkeeping(b) {
			return false
		}
		if reflect.ValueOf(a).Comparable() {
			return a != b
		}
		return !reflect.DeepEqual(a, b)
	})
}

// isBookkeeping reports whether a value changes all the time and names no tenant, as a span or a logger does.
func isBookkeeping(value any) bool {
	switch value.(type) {
	case nil:
		return false
	case context.Context, *scope:
		return true
	}
	kind := reflect.TypeOf(value).String()
	return mentions(kind, "span") || mentions(kind, "logger") || mentions(kind, "logrus.")
}

// makeRoom lets a full pool open one more connection, until the result is called.
func (h *hookKeys) makeRoom(pool *sql.DB) func() {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := pool.Stats()
	if now.MaxOpenConnections == 0 || now.InUse < now.MaxOpenConnections {
		return func() {}
	}
	if h.further == 0 {
		h.limit = now.MaxOpenConnections
	}
	h.further++
	pool.SetMaxOpenConns(h.limit + h.further)
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.further--
		pool.SetMaxOpenConns(h.limit + h.further)
	}
}

// hooksSetNothing is the fallback when settingsFor fails. It reports whether the hooks can be assumed to set nothing for taken:
// the branch's own context had a value for each key that taken has, and its connection shows no changed setting.
func (b *branch) hooksSetNothing(ctx context.Context, taken context.Context) bool {
	keys, first := b.pool.hookKeys, b.sharing.first
	isNew := func(key any) bool {
		return first.Value(key) == nil && taken.Value(key) != nil && !isBookkeeping(taken.Value(key))
	}
	if keys.haveChosen.Load() || slices.ContainsFunc(keys.all(), isNew) || b.pool.readCatalog(ctx, b.lease) != nil {
		return false
	}
	var isPlain string
	var err error
	if variables := b.pool.variables.add(); b.pool.isMySQL {
		err = b.lease.sql.QueryRowContext(ctx, myIsPlain+strings.Join(append(slices.Clone(variables), "NULL"), ", ")+") IS NULL, 'true', '')").Scan(&isPlain)
	} else {
		isPlain, err = askPostgres(ctx, b.lease, pgIsPlain, "{"+strings.Join(variables, ",")+"}")
	}
	return err == nil && isPlain == "true"
}

// settingsFor borrows a further connection with the context values, and returns the settings that the pool's hooks gave it.
func (p Pool) settingsFor(ctx, values context.Context) (settings, error) {
	// Blocks that wait here may hold all of the pool's connections. So the wait is bounded, and a full pool gets an extra one.
	ctx, cancel := context.WithTimeout(ctx, DefaultLockTimeout)
	defer cancel()
	if p.pgx != nil && p.pgx.Stat().AcquiredConns() >= p.pgx.Stat().MaxConns() {
		config := p.pgx.Config()
		config.MinConns, config.MinIdleConns = 0, 0
		spare, err := pgxpool.NewWithConfig(ctx, config)
		if err != nil {
			return nil, err
		}
		defer spare.Close()
		p.pgx = spare
	}
	if p.sql != nil {
		defer p.hookKeys.makeRoom(p.sql)()
	}
	l, err := p.borrow(poolContext{ctx, values, p.hookKeys})
	if err != nil {
		return nil, noConnection("ask the pool's hooks", err)
	}
	found, err := p.readSettings(ctx, l)
	l.giveBack(ctx, err == nil)
	return found, err
}
