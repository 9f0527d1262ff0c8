package covenant

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
)

// A PgxDB is to a pool of pgx what [Covenant.DB] is to one of database/sql. It has the methods of sqlc's DBTX for pgx, and Begin.
type PgxDB struct {
	origin origin
	// real is set in a Tx that began outside every transaction of Covenant.
	real pgx.Tx
}

// A pgxQuerier is a real pool or transaction.
type pgxQuerier interface {
	Exec(context.Context, string, ...any) (pgconn.CommandTag, error)
	Query(context.Context, string, ...any) (pgx.Rows, error)
	CopyFrom(context.Context, pgx.Identifier, []string, pgx.CopyFromSource) (int64, error)
	SendBatch(context.Context, *pgx.Batch) pgx.BatchResults
}

// Pgx returns the handle for a database whose pool came from [Pgx].
func (c *Covenant) Pgx(database string) PgxDB {
	return PgxDB{origin: origin{covenant: c, database: database, isPgx: true}}
}

// start begins a statement in its transaction. It returns nil and no error for a statement that belongs to none.
func (db PgxDB) start(ctx context.Context, how traits, queries ...string) (*statement, error) {
	in, err := db.origin.route(ctx)
	if err != nil {
		return nil, err
	} else if in == nil {
		db.origin.warnIfStray(ctx, queries...)
		return nil, nil
	}
	return db.origin.start(ctx, in, how, queries...)
}

func (db PgxDB) unjoined() pgxQuerier {
	if db.real != nil {
		return db.real
	}
	return db.origin.pool().pgx
}

// isAboutValues reports whether the statement itself has run, and only its result did not fit the application.
func isAboutValues(err error) bool {
	return errors.Is(err, pgx.ErrNoRows) || errors.As(err, new(pgx.ScanArgError))
}

// Exec is as [pgx.Conn.Exec].
func (db PgxDB) Exec(ctx context.Context, query string, args ...any) (tag pgconn.CommandTag, err error) {
	s, err := db.start(ctx, traitsOf(args), query)
	if err != nil {
		return tag, err
	} else if s == nil {
		return db.unjoined().Exec(ctx, query, args...)
	}
	err = s.run(func() (_ bool, err error) {
		tag, err = s.branch.lease.pgx.Conn().Exec(s.ctx, query, args...)
		return true, err
	})
	return tag, err
}

// Query is as [pgx.Conn.Query]. Close the rows before the block ends.
func (db PgxDB) Query(ctx context.Context, query string, args ...any) (pgx.Rows, error) {
	s, err := db.start(ctx, traitsOf(args), query)
	if err != nil {
		return &pgxRows{err: err}, err
	} else if s == nil {
		return db.unjoined().Query(ctx, query, args...)
	}
	r := &pgxRows{statement: s, isWhole: true}
	r.err = s.run(func() (_ bool, err error) {
		// Rows that failed before the query was sent panic when they are asked for their fields.
		if r.Rows, err = s.branch.lease.pgx.Conn().Query(s.ctx, query, args...); err == nil {
			r.fields = slices.Clone(r.Rows.FieldDescriptions())
		}
		s.keepOpen(r.closeInner)
		return false, err
	})
	return r, r.err
}

// QueryRow is as [pgx.Conn.QueryRow].
func (db PgxDB) QueryRow(ctx context.Context, query string, args ...any) pgx.Row {
	rows, _ := db.Query(ctx, query, args...) // The rows have the error too.
	return pgxRow{rows}
}

// CopyFrom is as [pgx.Conn.CopyFrom].
func (db PgxDB) CopyFrom(ctx context.Context, table pgx.Identifier, columns []string, rows pgx.CopyFromSource) (count int64, err error) {
	s, err := db.start(ctx, traits{})
	if err != nil {
		return 0, err
	} else if s == nil {
		return db.unjoined().CopyFrom(ctx, table, columns, rows)
	}
	err = s.run(func() (_ bool, err error) {
		count, err = s.branch.lease.pgx.Conn().CopyFrom(s.ctx, table, columns, rows)
		return true, err
	})
	return count, err
}

// SendBatch is as [pgx.Conn.SendBatch]. Close the results before the block ends.
func (db PgxDB) SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults {
	var queries []string
	var how traits
	for _, queued := range batch.QueuedQueries {
		queries = append(queries, queued.SQL)
		one := traitsOf(queued.Arguments)
		// A callback gets the real rows, and with them the connection.
		how = traits{isOpaque: how.isOpaque || one.isOpaque || queued.Fn != nil, isCached: how.isCached || one.isCached, args: append(how.args, one.args...)}
	}
	s, err := db.start(ctx, how, queries...)
	if err != nil {
		return &pgxBatch{err: err}
	} else if s == nil {
		return db.unjoined().SendBatch(ctx, batch)
	}
	b := &pgxBatch{statement: s}
	b.err = s.run(func() (bool, error) {
		b.BatchResults = s.branch.lease.pgx.Conn().SendBatch(s.ctx, batch)
		s.keepOpen(b.BatchResults.Close)
		if b.BatchResults.Tx() != nil {
			return true, refuseBegin(s.scope, db.origin.database)
		}
		return false, nil
	})
	return b
}

// pgxRows never reach a connection that is back in its pool. They embed the interface so that a newer pgx still compiles.
type pgxRows struct {
	pgx.Rows
	statement *statement
	// isWhole is false for the rows of a batch, whose statement goes on after them.
	isWhole  bool
	isClosed bool
	fields   []pgconn.FieldDescription
	tag      pgconn.CommandTag
	err      error
}

func (r *pgxRows) closeInner() error {
	r.Rows.Close()
	return r.Rows.Err()
}

// use calls the real rows, if they are still open.
func (r *pgxRows) use(call func()) {
	if r.err != nil || r.isClosed {
		return
	}
	wasCalled := false
	err := r.statement.run(func() (bool, error) {
		call()
		wasCalled = true
		return false, nil
	})
	if !wasCalled {
		r.err, r.isClosed = err, true
	}
}

func (r *pgxRows) Close() {
	r.use(func() { r.err, r.tag = r.closeInner(), r.Rows.CommandTag() })
	if r.isClosed = true; r.isWhole {
		r.err = r.statement.close()
	}
}

func (r *pgxRows) Next() (hasRow bool) {
	r.use(func() {
		if hasRow = r.Rows.Next(); len(r.fields) == 0 {
			r.fields = slices.Clone(r.Rows.FieldDescriptions())
		}
	})
	if !hasRow {
		r.Close()
	}
	return hasRow
}

var errRowsClosed = errors.New("the rows are closed")

// read closes the rows if the call fails, as pgx does.
func (r *pgxRows) read(call func() error) error {
	err := errRowsClosed
	r.use(func() { err = call() })
	if err == errRowsClosed && r.err != nil {
		return r.err
	}
	if err != nil {
		r.Close()
	}
	return err
}

func (r *pgxRows) Scan(targets ...any) error {
	return r.read(func() error {
		if len(targets) == 1 {
			// A RowScanner gets the real rows, and with them the connection. The open flag is set when the rows close.
			if _, ok := targets[0].(pgx.RowScanner); ok {
				r.statement.branch.isExposed = true
			}
		}
		return r.Rows.Scan(targets...)
	})
}

func (r *pgxRows) Values() (values []any, err error) {
	err = r.read(func() (err error) {
		values, err = r.Rows.Values()
		return err
	})
	return values, err
}

func (r *pgxRows) RawValues() (values [][]byte) {
	r.use(func() {
		for _, value := range r.Rows.RawValues() {
			values = append(values, bytes.Clone(value))
		}
	})
	return values
}

func (r *pgxRows) TypeMap() (types *pgtype.Map) {
	r.use(func() { types = r.Rows.TypeMap() })
	return types
}

func (r *pgxRows) Err() error                                   { return r.err }
func (r *pgxRows) CommandTag() pgconn.CommandTag                { return r.tag }
func (r *pgxRows) FieldDescriptions() []pgconn.FieldDescription { return r.fields }

// Conn is nil, because the connection would let the application commit.
func (r *pgxRows) Conn() *pgx.Conn { return nil }

type pgxRow struct{ rows pgx.Rows }

func (r pgxRow) Scan(targets ...any) error {
	defer r.rows.Close()
	for _, target := range targets {
		if _, ok := target.(*pgtype.DriverBytes); ok {
			return errors.New("cannot scan into *pgtype.DriverBytes from QueryRow")
		}
	}
	err := pgx.ErrNoRows
	if r.rows.Next() {
		err = r.rows.Scan(targets...)
	}
	if r.rows.Close(); r.rows.Err() != nil {
		return r.rows.Err()
	}
	return err
}

// A pgxBatch holds the connection until it is closed. Its Close reports the errors of all its statements to the transaction.
type pgxBatch struct {
	pgx.BatchResults
	statement *statement
	err       error
}

func (b *pgxBatch) use(call func() error) error {
	if b.err != nil {
		return b.err
	}
	result := errors.New("the batch is closed")
	if err := b.statement.run(func() (bool, error) {
		result = call()
		return false, nil
	}); err != nil {
		return err
	}
	return result
}

func (b *pgxBatch) Exec() (tag pgconn.CommandTag, err error) {
	err = b.use(func() (err error) {
		tag, err = b.BatchResults.Exec()
		return err
	})
	return tag, err
}

func (b *pgxBatch) Query() (pgx.Rows, error) {
	r := &pgxRows{statement: b.statement}
	r.err = b.use(func() (err error) {
		if r.Rows, err = b.BatchResults.Query(); err == nil {
			r.fields = slices.Clone(r.Rows.FieldDescriptions())
		}
		return err
	})
	return r, r.err
}

func (b *pgxBatch) QueryRow() pgx.Row {
	rows, _ := b.Query() // The rows have the error too.
	return pgxRow{rows}
}

func (b *pgxBatch) Close() error {
	if b.err != nil {
		return b.err
	}
	return b.statement.close()
}

// Tx is nil, because a batch may not begin a transaction of its own.
func (b *pgxBatch) Tx() pgx.Tx { return nil }
