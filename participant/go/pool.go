package covenant

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"net"
	"reflect"
	"regexp"
	"sync/atomic"
	"syscall"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"covenant.example/covenant.git/participant/go/internal/sqltext"
)

// A Pool is your pool of connections to one database. [Postgres], [MySQL] and [Pgx] make one.
type Pool struct {
	sql      *sql.DB
	pgx      *pgxpool.Pool
	isMySQL  bool
	isStrict bool
	// hasSameSettings is set by SameSettings.
	hasSameSettings bool
	// These are the hooks of a pool of pgx, or nil.
	prepareConn  func(context.Context, *pgx.Conn) (bool, error)
	afterRelease func(*pgx.Conn) bool
	// losesStatements is set once PostgreSQL has lacked a statement that the library had prepared, or had it already, as happens
	// behind a pooler. The library then prepares no more statements.
	losesStatements *atomic.Bool
	server          *server
	hookKeys        *hookKeys
	home            *home
}

// inUse copies the pools, and gives each copy empty places for what a Covenant learns about it.
func inUse(given map[string]Pool) map[string]Pool {
	pools := map[string]Pool{}
	for name, pool := range given {
		pool.server, pool.hookKeys, pool.home = new(server), new(hookKeys), new(home)
		pools[name] = pool.withHooks()
	}
	return pools
}

// Postgres is a pool of database/sql with the driver github.com/jackc/pgx/v5/stdlib or github.com/lib/pq.
// Run its statements on [Covenant.DB].
func Postgres(db *sql.DB) Pool {
	return Pool{sql: db, losesStatements: new(atomic.Bool)}
}

// MySQL is a pool of database/sql for MySQL or MariaDB, with the driver github.com/go-sql-driver/mysql.
// Run its statements on [Covenant.DB].
func MySQL(db *sql.DB) Pool {
	return Pool{sql: db, isMySQL: true}
}

// Pgx is a pool of pgx for PostgreSQL. Run its statements on [Covenant.Pgx].
func Pgx(pool *pgxpool.Pool) Pool {
	return Pool{pgx: pool, losesStatements: new(atomic.Bool)}
}

// Strict makes the pool's handle refuse every statement that belongs to no transaction, unless its context came from [Outside].
// That also catches a context that is forgotten in a worker which is older than the block, where the library cannot see the block.
func (p Pool) Strict() Pool {
	p.isStrict = true
	return p
}

// SameSettings declares that the pool's hooks give all connections of a transaction the same settings, so they are never asked.
// Use it if they read the context only to trace or count. Without it, a full pool of database/sql fails a block in which the
// values that they read differ.
func (p Pool) SameSettings() Pool {
	p.hasSameSettings = true
	return p
}

// hasDriver goes by the name of the driver's type, so that applications need not download drivers that they do not use.
func (p Pool) hasDriver(name string) bool {
	return p.sql != nil && sqltext.Mentions(reflect.TypeOf(p.sql.Driver()).String(), name)
}

// quotesNothing matches a message that has only plain words.
var quotesNothing = regexp.MustCompile(`^(\w+: )?[A-Za-z ,.;-]+$`)

// noConnection repeats the driver's message only if it cannot contain a password. A driver may quote the URL, or take a part of a
// malformed one for the host.
func noConnection(name string, cause error) *Error {
	why := fmt.Sprintf("the driver's error (%T) may quote the password, so it is left out; check the URL, or see Unwrap", cause)
	if said := serverSaid(cause); said != nil {
		why = said.Message
	} else if errorNumber(cause) != 0 {
		why = cause.Error()
	} else if number, ok := errors.AsType[syscall.Errno](cause); ok {
		why = number.Error()
	} else if _, ok := errors.AsType[*net.DNSError](cause); ok {
		why = "the name of its host was not found"
	} else if failed, ok := errors.AsType[net.Error](cause); ok && failed.Timeout() {
		why = "it did not answer in time"
	} else if quotesNothing.MatchString(cause.Error()) {
		why = cause.Error()
	}
	return newError(ErrAborted, "DATABASE_UNREACHABLE", "there is no connection to %s: %s", name, why).from(cause)
}

// explain says what a server's error in the application's own statement means for the transaction, if anything.
func (p Pool) explain(name string, err error) *Error {
	if p.isMySQL {
		return explainMySQL(name, err)
	}
	return explainPostgres(err)
}

// A lease is a borrowed connection. Exactly one of its fields is set.
type lease struct {
	sql *sql.Conn
	pgx *pgxpool.Conn
}

func (p Pool) borrow(ctx context.Context) (l lease, err error) {
	if p.pgx != nil {
		l.pgx, err = p.pgx.Acquire(ctx)
	} else {
		l.sql, err = p.sql.Conn(ctx)
	}
	return l, err
}

// giveBack returns a clean connection to its pool. It closes any other, and the server then rolls back what is open.
func (l lease) giveBack(ctx context.Context, isClean bool) {
	// These errors only say that the connection is closed.
	switch {
	case l.pgx != nil:
		if !isClean {
			_ = l.pgx.Conn().Close(ctx)
		}
		l.pgx.Release()
	case isClean:
		_ = l.sql.Close()
	default:
		_ = l.sql.Raw(func(any) error { return driver.ErrBadConn })
	}
}
