package covenant

import (
	"context"
	"reflect"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5/pgxpool"
)

// This file finds out whether a pool's hooks would set a connection up differently for another context, and how.

const maxHookKeys = 64

// hookKeys are the keys whose values a pool has asked for while it handed out a connection.
type hookKeys struct {
	mu   sync.Mutex
	keys []any
}

// A poolContext has the values of the context with which the application would have taken its connection.
type poolContext struct {
	context.Context
	values context.Context
	asked  *hookKeys
}

func (c poolContext) Value(key any) any {
	// The package context finds the parent's cancellation in this way.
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

// frozen keeps the values that the hooks have read, because the context of a framework such as gin can change.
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

// settingsFor reads the connection that the pool gives for a context.
func (p Pool) settingsFor(ctx, values context.Context) (settings, error) {
	// Blocks like this one may have all of the pool's connections.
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
	l, err := p.borrow(poolContext{ctx, values, p.hookKeys})
	if err != nil {
		return nil, noConnection("ask the pool's hooks", err)
	}
	found, err := p.readSettings(ctx, l)
	l.giveBack(ctx, err == nil)
	return found, err
}
