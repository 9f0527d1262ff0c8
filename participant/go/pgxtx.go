package covenant

import (
	"context"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// Begin is [PgxDB.BeginTx] without options.
func (db PgxDB) Begin(ctx context.Context) (pgx.Tx, error) {
	return db.BeginTx(ctx, pgx.TxOptions{})
}

// BeginTx makes a savepoint inside a transaction. Outside one, it begins an ordinary transaction of the database.
func (db PgxDB) BeginTx(ctx context.Context, options pgx.TxOptions) (pgx.Tx, error) {
	in, err := db.origin.route(ctx)
	if err != nil {
		return nil, err
	}
	tx := &pgxTx{PgxDB: db}
	switch {
	case in != nil && (options.BeginQuery != "" || options.CommitQuery != ""):
		return nil, refuseBegin(in, db.origin.database)
	case in != nil:
		if tx.origin.holder == nil {
			tx.origin.holder = &holder{taken: ctx}
		}
		tx.origin.inner, err = tx.origin.begin(ctx, in, strings.ToUpper(string(options.IsoLevel)), options.AccessMode == pgx.ReadOnly)
	case db.real != nil:
		tx.real, err = db.real.Begin(ctx)
	default:
		tx.origin.tie, tx.origin.isOutside = tiedByBegin, isOutside(ctx)
		tx.real, err = db.origin.pool().pgx.BeginTx(ctx, options)
	}
	if err != nil {
		return nil, err
	}
	return tx, nil
}

func refuseBegin(in *scope, database string) *Error {
	return in.transaction.fail(newError(ErrMisuse, "NESTED", "the application began a transaction of its own in %s, in a way that cannot become a savepoint; use Begin or Nested", database))
}

// A pgxTx is a real transaction or an innerTx.
type pgxTx struct {
	PgxDB
	laterMethods
	hasEnded bool
}

// laterMethods lets this package compile when a newer pgx adds methods to Tx. It embeds Tx one level deeper than PgxDB's methods,
// so those take precedence.
type laterMethods struct{ pgx.Tx }

func (tx *pgxTx) Commit(ctx context.Context) error {
	if tx.real != nil {
		return tx.real.Commit(ctx)
	}
	if tx.hasEnded {
		return pgx.ErrTxClosed
	}
	defer tx.leave()
	return tx.origin.inner.commit()
}

func (tx *pgxTx) Rollback(ctx context.Context) error {
	if tx.real != nil {
		return tx.real.Rollback(ctx)
	}
	if tx.hasEnded {
		return pgx.ErrTxClosed
	}
	defer tx.leave()
	tx.origin.inner.rollBack()
	return nil
}

func (tx *pgxTx) leave() {
	if tx.hasEnded = true; tx.origin.inner.parent == nil {
		tx.origin.holder.isLeft.Store(true)
	}
}

func (tx *pgxTx) Prepare(ctx context.Context, name, query string) (description *pgconn.StatementDescription, err error) {
	s, err := tx.start(ctx, traits{isPreparing: true}, query)
	if err != nil {
		return nil, err
	} else if s == nil {
		return tx.real.Prepare(ctx, name, query)
	}
	err = s.run(func() (_ bool, err error) {
		description, err = s.branch.lease.pgx.Conn().Prepare(s.ctx, name, query)
		if err == nil && name != "" {
			s.branch.sharing.prepared[name] = query
		}
		return true, err
	})
	return description, err
}

// Conn is nil inside a transaction, because the connection would let the application commit.
func (tx *pgxTx) Conn() *pgx.Conn {
	if tx.real == nil {
		return nil
	}
	return tx.real.Conn()
}
