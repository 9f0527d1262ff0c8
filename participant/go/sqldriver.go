package covenant

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"

	"covenant.example/covenant.git/participant/go/internal/sqltext"
)

// maxIdleProxies only saves allocations, because an idle proxy holds no connection.
const maxIdleProxies = 256

// DB returns the handle for a database whose pool came from [Postgres] or [MySQL]. Give it to GORM, sqlx, sqlc's queries and all
// other code in place of your pool.
//
// A statement runs in the transaction of its context, or else in that of the block that its goroutine runs. Begin makes a
// savepoint there. Outside every transaction, the handle works like your pool.
func (c *Covenant) DB(database string) *sql.DB {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.handles[database] == nil {
		// Only a driver can make the *sql.Rows and *sql.Row that such code wants, and only a driver sees their errors.
		made := &connector{origin: origin{covenant: c, database: database}}
		made.handle = sql.OpenDB(made)
		made.handle.SetMaxIdleConns(maxIdleProxies)
		c.handles[database] = made.handle
	}
	return c.handles[database]
}

// A connector is the driver of one handle.
type connector struct {
	origin origin
	handle *sql.DB
}

func (c *connector) Open(string) (driver.Conn, error) { return c.Connect(context.Background()) }
func (c *connector) Driver() driver.Driver            { return c }

func (c *connector) Connect(ctx context.Context) (driver.Conn, error) {
	p := &proxy{origin: c.origin, handle: c.handle}
	return p, p.ResetSession(ctx)
}

// Close follows the Close of the handle, and lets [Covenant.DB] make a new one.
func (c *connector) Close() error {
	owner := c.origin.covenant
	owner.mu.Lock()
	defer owner.mu.Unlock()
	delete(owner.handles, c.origin.database)
	return nil
}

// A proxy is a connection of a handle. It passes each statement to the branch that it joins.
// For other statements it borrows a real connection, and keeps that until it returns to the handle's pool.
type proxy struct {
	origin
	handle *sql.DB
	conn   *sql.Conn
	tx     *sql.Tx
	// chosen are the statements by which a Conn has made lasting settings. They ran in the transaction chosenIn.
	chosen   []choice
	chosenIn *transaction
}

type choice struct {
	query string
	args  []any
}

// A querier is a real connection or transaction.
type querier interface {
	ExecContext(context.Context, string, ...any) (sql.Result, error)
	QueryContext(context.Context, string, ...any) (*sql.Rows, error)
	PrepareContext(context.Context, string) (*sql.Stmt, error)
}

// IsValid is how database/sql says that the application is done with the connection.
func (p *proxy) IsValid() bool {
	return p.Close() == nil
}

// ResetSession is how database/sql says that the application takes the connection again.
func (p *proxy) ResetSession(ctx context.Context) error {
	p.holder = &holder{taken: ctx}
	return nil
}

func (p *proxy) Close() error {
	p.holder.isLeft.Store(true)
	// An idle proxy must not keep the values of a request.
	p.holder, p.chosen, p.chosenIn = &holder{taken: context.Background()}, nil, nil
	p.giveBack()
	return nil
}

func (p *proxy) giveBack() {
	if p.conn != nil {
		_ = p.conn.Close() // It fails only if the connection is closed already.
	}
	p.conn, p.tie = nil, ""
}

// CheckNamedValue leaves every argument to the real driver.
func (p *proxy) CheckNamedValue(*driver.NamedValue) error { return nil }

// route finds a statement's scope. It also moves a limit of connections from the handle, where GORM's users set it, to the real
// pool. On the handle, statements that wait for a transaction's locks could use up the limit and block that transaction.
func (p *proxy) route(ctx context.Context) (*scope, error) {
	if most, pool := p.handle.Stats().MaxOpenConnections, p.pool().sql; most > 0 && pool != nil {
		pool.SetMaxOpenConns(most)
		p.handle.SetMaxOpenConns(0)
	}
	in, err := p.origin.route(ctx)
	if err == nil && len(p.chosen) > 0 && (in == nil || in.transaction != p.chosenIn) {
		err = p.chooseAgain(ctx)
	}
	return in, err
}

// chooseAgain repeats a Conn's lasting settings once it is used outside the transaction in which it made them.
func (p *proxy) chooseAgain(ctx context.Context) error {
	chosen, in := p.chosen, p.chosenIn
	p.chosen = nil
	for _, one := range chosen {
		if _, err := p.exec(ctx, one.query, one.args); err != nil {
			p.chosen, p.chosenIn = chosen, in
			return err
		}
	}
	return nil
}

// useConn calls the real connection. Like database/sql, it tries others while the pool hands out ones that are dead.
func (p *proxy) useConn(ctx context.Context, use func() error) (err error) {
	if p.conn != nil {
		return use()
	}
	pool := p.pool().sql
	for tries := pool.Stats().Idle; ; tries-- {
		if p.conn, err = pool.Conn(poolContext{ctx, p.holder.taken, p.pool().hookKeys}); err == ctx.Err() && err != nil {
			return err
		} else if err != nil {
			return noConnection(p.database, err)
		}
		if err = use(); tries == 0 || !errors.Is(err, driver.ErrBadConn) {
			return err
		}
		p.giveBack()
	}
}

func (p *proxy) Ping(ctx context.Context) error {
	if p.pool().sql == nil {
		return newError(ErrMisuse, "DATABASE_UNKNOWN", "there is no database %.200q with a pool of database/sql", p.database)
	}
	return p.useConn(ctx, func() error { return p.conn.PingContext(ctx) })
}

// send runs one statement in its transaction, or else on a real connection. Unless call fails or says that it is done, the
// statement stays open until its runner is closed.
func (p *proxy) send(ctx context.Context, query string, args []any, call func(context.Context, querier, runner) (isDone bool, err error)) error {
	in, err := p.route(ctx)
	if err != nil {
		return err
	}
	if in != nil {
		s, err := p.start(ctx, in, traitsOf(args), query)
		if err != nil {
			return err
		}
		err = s.run(func() (bool, error) { return call(s.ctx, s.branch.lease.sql, s) })
		if err == nil && p.inner == nil && s.found.isLastingChoice() {
			p.chosen, p.chosenIn = append(p.chosen, choice{query, args}), in.transaction
		}
		return err
	}
	p.warnIfStray(ctx, query)
	return p.useConn(ctx, func() error {
		if pool := p.pool(); pool.isMySQL && sqltext.FirstWord(query) == "USE" {
			if err := pool.home.beforeUse(ctx, p.conn); err != nil {
				return err
			}
		}
		on, alone := querier(p.conn), &unjoined{}
		if p.tx != nil {
			on = p.tx
		} else if sqltext.ChangesSession(query) {
			p.tie = tiedBySession
		}
		return alone.run(func() (bool, error) { return call(ctx, on, alone) })
	})
}

func (p *proxy) Begin() (driver.Tx, error) {
	return p.BeginTx(context.Background(), driver.TxOptions{})
}

func (p *proxy) BeginTx(ctx context.Context, options driver.TxOptions) (driver.Tx, error) {
	in, err := p.route(ctx)
	if err != nil {
		return nil, err
	}
	level, before := sql.IsolationLevel(options.Isolation), p.origin
	if in != nil {
		name := ""
		if level != sql.LevelDefault {
			name = cmp.Or(isolationLevels[level], level.String())
		}
		p.inner, err = p.begin(ctx, in, name, options.ReadOnly)
	} else if err = p.useConn(ctx, func() (err error) {
		p.tx, err = p.conn.BeginTx(ctx, &sql.TxOptions{Isolation: level, ReadOnly: options.ReadOnly})
		return err
	}); err == nil {
		p.tie, p.isOutside = tiedByBegin, isOutside(ctx)
	}
	return proxyTx{p, before}, err
}

// A proxyTx ends the real transaction or the innerTx of its proxy.
type proxyTx struct {
	proxy  *proxy
	before origin
}

func (t proxyTx) leave() {
	t.proxy.origin, t.proxy.tx = t.before, nil
}

func (t proxyTx) Commit() error {
	defer t.leave()
	if t.proxy.tx != nil {
		return t.proxy.tx.Commit()
	}
	return t.proxy.inner.commit()
}

func (t proxyTx) Rollback() error {
	defer t.leave()
	if t.proxy.tx != nil {
		return t.proxy.tx.Rollback()
	}
	t.proxy.inner.rollBack()
	return nil
}

func arguments(values []driver.NamedValue) []any {
	args := make([]any, len(values))
	for i, value := range values {
		if args[i] = value.Value; value.Name != "" {
			args[i] = sql.Named(value.Name, value.Value)
		}
	}
	return args
}

func (p *proxy) ExecContext(ctx context.Context, query string, values []driver.NamedValue) (driver.Result, error) {
	return p.exec(ctx, query, arguments(values))
}

func (p *proxy) exec(ctx context.Context, query string, args []any) (driver.Result, error) {
	var kept proxyResult
	err := p.send(ctx, query, args, func(ctx context.Context, on querier, _ runner) (bool, error) {
		return true, kept.keep(on.ExecContext(ctx, query, args...))
	})
	return kept, err
}

func (p *proxy) QueryContext(ctx context.Context, query string, values []driver.NamedValue) (driver.Rows, error) {
	r, args := &proxyRows{}, arguments(values)
	if err := p.send(ctx, query, args, func(ctx context.Context, on querier, statement runner) (_ bool, err error) {
		if r.rows, err = on.QueryContext(ctx, query, args...); err != nil {
			return true, err
		}
		r.statement = statement
		statement.keepOpen(func() error { return cmp.Or(r.rows.Close(), r.rows.Err()) })
		r.columns, err = r.rows.ColumnTypes()
		return false, err
	}); err != nil {
		return nil, err
	}
	return r, nil
}

func (p *proxy) Prepare(query string) (driver.Stmt, error) {
	return p.PrepareContext(context.Background(), query)
}

func (p *proxy) PrepareContext(ctx context.Context, query string) (driver.Stmt, error) {
	text := proxyStmt{p, query}
	if sqltext.FirstWord(query) != "COPY" || !sqltext.Mentions(query, "stdin") {
		return text, nil
	}
	copying := &copyStmt{proxyStmt: text}
	// The context is meant only for the preparation, but the statement lasts until its last row.
	return copying, p.send(context.WithoutCancel(ctx), query, nil, func(ctx context.Context, on querier, statement runner) (_ bool, err error) {
		if copying.real, err = on.PrepareContext(ctx, query); err == nil {
			copying.statement = statement
			statement.keepOpen(copying.real.Close)
		}
		return false, err
	})
}

type proxyResult struct {
	id, rows       int64
	idErr, rowsErr error
}

// keep copies the real result at once, because reading it locks its connection, which may belong to somebody else later.
func (r *proxyResult) keep(result sql.Result, err error) error {
	if err == nil {
		r.id, r.idErr = result.LastInsertId()
		r.rows, r.rowsErr = result.RowsAffected()
	}
	return err
}

func (r proxyResult) LastInsertId() (int64, error) { return r.id, r.idErr }
func (r proxyResult) RowsAffected() (int64, error) { return r.rows, r.rowsErr }

// A proxyStmt is only a text, so it works in every transaction.
type proxyStmt struct {
	proxy *proxy
	query string
}

func (s proxyStmt) Close() error  { return nil }
func (s proxyStmt) NumInput() int { return -1 }

// database/sql prefers the methods with a context to these two.
func (s proxyStmt) Exec([]driver.Value) (driver.Result, error) { return nil, driver.ErrSkip }
func (s proxyStmt) Query([]driver.Value) (driver.Rows, error)  { return nil, driver.ErrSkip }

func (s proxyStmt) ExecContext(ctx context.Context, values []driver.NamedValue) (driver.Result, error) {
	return s.proxy.ExecContext(ctx, s.query, values)
}

func (s proxyStmt) QueryContext(ctx context.Context, values []driver.NamedValue) (driver.Rows, error) {
	return s.proxy.QueryContext(ctx, s.query, values)
}

// A copyStmt is a COPY of lib/pq. Each Exec sends one row, and one without values ends it.
type copyStmt struct {
	proxyStmt
	real      *sql.Stmt
	statement runner
}

func (s *copyStmt) ExecContext(ctx context.Context, values []driver.NamedValue) (driver.Result, error) {
	var kept proxyResult
	wasSent := false
	err := s.statement.run(func() (bool, error) {
		wasSent = true
		return len(values) == 0, kept.keep(s.real.ExecContext(ctx, arguments(values)...))
	})
	if err == nil && !wasSent {
		err = errors.New("the COPY has ended")
	}
	return kept, err
}

func (s *copyStmt) Close() error { return s.statement.close() }
