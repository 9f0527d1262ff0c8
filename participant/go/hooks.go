package covenant

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"
)

// This file finds out whether a pool's hooks would set a connection up differently for another context, and how.

const (
	maxHookKeys = 64
	// hooked is the name of a change that the hooks of pgx have made to any settings.
	hooked = "the pool's hooks"

	// pgGuard makes a COMMIT fail and roll back, because that must first compute the cursor's row.
	pgGuard = "DECLARE covenant_hook CURSOR WITH HOLD FOR SELECT 1 / (random() * 0)::int"

	cureForHooks = "give the pool room for a further connection, or declare Pool.SameSettings if its hooks choose no other tenant"
)

// hookKeys are the context keys whose values a pool has asked for while it handed out a connection.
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
		if a == nil && b == nil || isPlumbing(a) || isPlumbing(b) {
			return false
		}
		if reflect.ValueOf(a).Comparable() {
			return a != b
		}
		return !reflect.DeepEqual(a, b)
	})
}

// isPlumbing reports whether a value only links a context to its parent or to its transaction.
func isPlumbing(value any) bool {
	switch value.(type) {
	case context.Context, *scope:
		return true
	}
	return false
}

// areAlike reports whether the pool's hooks are known to set a connection up in the same way for both contexts.
func (p Pool) areAlike(one, other context.Context) bool {
	return p.hasSameSettings || p.pgx != nil && p.prepareConn == nil || p.hookKeys.areAlike(one, other)
}

// withHooks copies the hooks of a pool of pgx.
func (p Pool) withHooks() Pool {
	if p.pgx == nil {
		return p
	}
	config := p.pgx.Config()
	p.prepareConn, p.afterRelease = config.PrepareConn, config.AfterRelease
	if old := config.BeforeAcquire; p.prepareConn == nil && old != nil { //nolint:staticcheck // Applications still use it.
		p.prepareConn = func(ctx context.Context, conn *pgx.Conn) (bool, error) { return old(ctx, conn), nil }
	}
	return p
}

// withAnother uses a further connection of database/sql that the hooks have set up for a context, if the pool has room for one.
func (p Pool) withAnother(ctx, taken context.Context, use func(context.Context, lease) error) error {
	if now := p.sql.Stats(); now.MaxOpenConnections > 0 && now.InUse >= now.MaxOpenConnections {
		return errors.New("the pool is full")
	}
	// Blocks that wait here may hold all of the pool's connections, so the wait is bounded.
	ctx, cancel := context.WithTimeout(ctx, DefaultLockTimeout)
	defer cancel()
	l, err := p.borrow(poolContext{ctx, taken, p.hookKeys})
	if err != nil {
		return errors.New(noConnection("ask the pool", err).Message)
	}
	err = use(ctx, l)
	l.giveBack(ctx, err == nil)
	return err
}

// hasOrigin reports whether hooks that cannot run inside a transaction may give a seat other settings than the session has got.
func (s *sharing) hasOrigin(own *seat) bool {
	return s.pool.sql != nil && !s.pool.areAlike(s.taken, own.taken)
}

// compareWithOrigin compares the session with the settings that a seat's own connection would begin with.
func (s *sharing) compareWithOrigin(ctx context.Context, own *seat, isExcused func(string) bool) *Error {
	var origin settings
	err := s.pool.withAnother(ctx, own.taken, func(ctx context.Context, l lease) (err error) {
		origin, err = s.pool.readSettings(ctx, l)
		return err
	})
	if ctx.Err() != nil {
		return swallowed(s.name, ctx.Err())
	} else if err != nil {
		return otherSettings(s.name, fmt.Sprintf("the pool's hooks may give another context other settings, and cannot be asked (%v)", err), cureForHooks)
	}
	return s.compare(ctx, origin, "this connection has", isExcused)
}

// checkOut runs the hooks of pgx for a newcomer with another context. isUsed says that a seat has had the session's context.
func (s *sharing) checkOut(ctx context.Context, own *seat, isUsed bool) *Error {
	if s.pool.pgx == nil || s.pool.areAlike(s.taken, own.taken) {
		return nil
	}
	before, err := s.read(ctx)
	if err != nil {
		return err
	} else if err := s.runHooks(ctx, own.taken); err != nil {
		return err
	}
	s.taken = own.taken
	after, err := s.read(ctx)
	if err == nil && len(before.difference(after)) > 0 {
		// The first seat counts as having worked, because nobody has seen what its own hooks have set.
		if isUsed && s.worker == 0 {
			s.worker, s.isUnread = s.tick(), true
		}
		s.keep(before)
		s.isContested = s.worker != 0
		s.putInForce(&change{name: hooked, seat: new(seat), time: s.tick()})
	} else if err == nil && s.isHookUndone {
		return s.refusal("a rollback has undone what the pool's hooks had set, and they have not set it again")
	}
	return err
}

// runHooks passes the branch's connection through the hooks, as a pool with one connection would.
func (s *sharing) runHooks(ctx, taken context.Context) *Error {
	p, conn := s.session.(*postgresSession), s.lease.pgx.Conn()
	if p.isExposed && p.openFlag != "" {
		// The open flag is set again below, which would hide an earlier end of the transaction.
		if err := p.checkOpenFlag(ctx); err != nil {
			return err
		}
	}
	if _, err := p.run(ctx, pgSQL(pgGuard)); err != nil {
		return s.unread(ctx, err)
	}
	// It stays set if a hook fails or panics.
	s.isBroken = true
	var err error
	isGood := s.pool.afterRelease == nil || s.pool.afterRelease(conn)
	if isGood {
		isGood, err = s.pool.prepareConn(poolContext{ctx, taken, s.pool.hookKeys}, conn)
	}
	if isGood && err == nil {
		_, err = p.run(ctx, pgSQL("CLOSE covenant_hook"))
	}
	if ctx.Err() != nil {
		return swallowed(s.name, ctx.Err())
	} else if !isGood || err != nil {
		why := fmt.Sprintf("the pool's hooks have failed for another context (%v)", cmp.Or(err, errors.New("one returned false")))
		return otherSettings(s.name, why, "let them work inside a transaction, or declare Pool.SameSettings if they choose no other tenant").from(err)
	}
	// A hook's RESET ALL removes the open flag and the limits.
	s.isBroken, p.openFlag, p.told = false, "", toldNothing
	return s.announce(ctx)
}
