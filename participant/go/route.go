package covenant

import (
	"cmp"
	"context"
	"net/http"
	"runtime/debug"
	"strings"

	"google.golang.org/grpc"

	"covenant.example/covenant.git/participant/go/internal/sqltext"
)

type outside struct{}

// Outside returns a context whose statements and calls belong to no transaction, even inside a block.
// Each of them takes effect by itself, and stays if the transaction is aborted.
func Outside(ctx context.Context) context.Context {
	return context.WithValue(ctx, scopeKey{}, outside{})
}

func isOutside(ctx context.Context) bool {
	return ctx.Value(scopeKey{}) == outside{}
}

// An origin is the handle, connection or transaction of a driver on which the application runs a statement.
type origin struct {
	covenant *Covenant
	database string
	isPgx    bool
	// inner is set if the application called Begin inside a transaction.
	inner *innerTx
	// holder is nil for a statement on a pool of pgx.
	holder *holder
	// tie is empty unless the statements are bound to a connection outside every transaction. It then says why, for the error.
	tie string
	// isOutside says that the application called Begin with [Outside].
	isOutside bool
}

const (
	tiedByBegin   = "a transaction that began before the block"
	tiedBySession = "a connection whose session was changed before the block"
)

func (o origin) pool() Pool {
	return o.covenant.pools[o.database]
}

// route gives the scope that a statement joins, or nil if it runs outside every transaction.
func (o origin) route(ctx context.Context) (*scope, error) {
	in, refusal := o.scopeFor(ctx)
	switch pool, isKnown := o.covenant.pools[o.database]; {
	case refusal != nil:
	case in != nil && in.transaction.covenant != o.covenant:
		refusal = newError(ErrMisuse, "OTHER_COVENANT", "the transaction belongs to another Covenant; use one for the process")
	case !isKnown:
		refusal = newError(ErrMisuse, "DATABASE_UNKNOWN", "there is no database %.200q; give one of %s", o.database, strings.Join(o.covenant.names, ", "))
	case o.isPgx != (pool.pgx != nil):
		refusal = newError(ErrMisuse, "WRONG_DRIVER", "%s has another kind of pool; use the method Pgx for a pool of pgx, and DB for one of database/sql", o.database)
	case in != nil && o.tie != "":
		refusal = newError(ErrMisuse, "OTHER_TRANSACTION", "a statement in %s used %s, so it cannot join and was not sent; take that inside the block, or pass covenant.Outside(ctx)", o.database, o.tie)
	default:
		return in, nil
	}
	if in != nil {
		// The application may ignore the error, and must not commit without the statement.
		return nil, in.transaction.fail(refusal)
	}
	return nil, refusal
}

// scopeFor finds a statement's scope by its Tx, its context or its goroutine. If it returns both a scope and a refusal, the
// caller must fail that scope's transaction.
func (o origin) scopeFor(ctx context.Context) (*scope, *Error) {
	in, isExpected := ctx.Value(scopeKey{}).(*scope)
	if o.inner != nil {
		return o.inner.scopeFor(ctx, in)
	}
	if in != nil || o.isOutside || isOutside(ctx) {
		return in, nil
	}
	in, isOpen, hasReturned := blockOfGoroutine()
	switch isOwn := isRunningABlock(); {
	case in != nil && isOwn:
		return in, nil
	case in != nil:
		// It may be a worker that has moved on to somebody else's job, which must not be rolled back with this block.
		return in, o.noTransaction("its goroutine was started inside a block; pass that block's context")
	case isExpected || isOpen:
		return nil, o.noTransaction("its request has no header " + contextHeader + "; send it through covenant.Transport, or use the optional middleware or interceptor")
	case hasReturned:
		return nil, o.noTransaction("its goroutine was started inside a block that has returned; wait for it in the block, or give it a Run of its own")
	case isOwn:
		return nil, o.noTransaction("it is inside a block; pass that block's context")
	case o.pool().isStrict:
		return nil, o.noTransaction("its pool is strict; pass the context that Run or the middleware gives you")
	}
	return nil, nil
}

func (o origin) noTransaction(why string) *Error {
	return newError(ErrMisuse, "NO_TRANSACTION", "a statement in %.200s was not sent, because its context has no transaction and %s. For work that commits by itself, pass covenant.Outside(ctx)", o.database, why)
}

// warnIfStray warns once of a write that joins nothing while a block is open, because an older goroutine or a timer may be
// running it for that block. The write may as well be unrelated, so a refusal would break correct programs, and only under load.
func (o origin) warnIfStray(ctx context.Context, queries ...string) {
	c := o.covenant
	if c.openBlocks.Load() == 0 || o.isOutside || isOutside(ctx) || len(queries) == 1 && sqltext.LooksLikeARead(queries[0]) {
		return
	}
	// The context of a request was passed on purpose, and must not use up the only warning.
	if _, isOfGRPC := grpc.Method(ctx); isOfGRPC || ctx.Value(http.ServerContextKey) != nil {
		return
	}
	if _, hasWarned := c.warnings.LoadOrStore("a write in "+o.database, nil); !hasWarned {
		c.log.Warn("covenant: a write joined no transaction while one was open; pass the block's context if it belongs there, or covenant.Outside(ctx) if it does not", "database", o.database, "stack", string(debug.Stack()))
	}
}

// scopeOfCall gives nil and no error for a call that is sent untouched.
func scopeOfCall(ctx context.Context, allowOutside bool) (*scope, *Error) {
	s, err := scopeIn(ctx)
	if err == nil || isOutside(ctx) {
		return s, nil
	}
	if refusal := refuseEscape(ctx, "NO_TRANSACTION", "a call to a service", "pass the block's context, or covenant.Outside(ctx) for a call that takes effect by itself"); refusal != nil || allowOutside {
		return nil, refusal
	}
	return nil, err
}

// scopeOfWork is the scope of work that exists only in a transaction. The block fails with it, in case the error is ignored.
func scopeOfWork(ctx context.Context, what string) (*scope, *Error) {
	s, err := scopeIn(ctx)
	if err != nil {
		return nil, cmp.Or(refuseEscape(ctx, "NO_TRANSACTION", what, "pass the block's context"), err)
	}
	return s, nil
}

// refuseEscape fails the block whose own goroutine begins work without its context, because that work would take effect by
// itself. A goroutine that the block has only started may serve others, so there it warns once.
func refuseEscape(ctx context.Context, code, what, cure string) *Error {
	if isOutside(ctx) {
		return nil
	}
	s, isOpen, _ := blockOfGoroutine()
	if s != nil && !s.transaction.isOpen() || s == nil && (isOpen || ctx.Value(scopeKey{}) != nil) {
		return nil
	}
	if isRunningABlock() {
		refusal := newError(ErrMisuse, code, "%s began inside a block without its context, and was refused; %s", what, cure)
		if s == nil {
			// Other code has replaced the label, so the block is not known.
			return refusal
		}
		return s.transaction.fail(refusal)
	}
	if s != nil {
		c := s.transaction.covenant
		if _, hasWarned := c.warnings.LoadOrStore(what, nil); !hasWarned {
			c.log.Warn("covenant: "+what+" in a goroutine that a block started is not part of its transaction; "+cure, "transaction_id", s.transaction.id)
		}
	}
	return nil
}
