package covenant

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
)

// An anyTx is a Tx of database/sql or of pgx.
type anyTx struct {
	sql *sql.Tx
	pgx pgx.Tx
}

func (s *shop) tryBegin(ctx context.Context, database string, options sql.TxOptions) (tx anyTx, err error) {
	if s.pools[database].pgx == nil {
		tx.sql, err = s.DB(database).BeginTx(ctx, &options)
		return tx, err
	}
	tx.pgx, err = s.Pgx(database).BeginTx(ctx, pgx.TxOptions{
		IsoLevel:   map[sql.IsolationLevel]pgx.TxIsoLevel{sql.LevelSerializable: pgx.Serializable, sql.LevelReadCommitted: pgx.ReadCommitted}[options.Isolation],
		AccessMode: map[bool]pgx.TxAccessMode{true: pgx.ReadOnly}[options.ReadOnly],
	})
	return tx, err
}

func (s *shop) begin(ctx context.Context, database string) anyTx {
	return must(s.tryBegin(ctx, database, sql.TxOptions{}))
}

func (tx anyTx) insert(ctx context.Context, id any) error {
	return tx.exec(ctx, fmt.Sprintf("INSERT INTO go_item VALUES (%v, 0)", id))
}

func (tx anyTx) exec(ctx context.Context, query string) (err error) {
	if tx.pgx != nil {
		_, err = tx.pgx.Exec(ctx, query)
	} else {
		_, err = tx.sql.ExecContext(ctx, query)
	}
	return err
}

func (tx anyTx) Commit() error {
	if tx.pgx != nil {
		return tx.pgx.Commit(forgotten)
	}
	return tx.sql.Commit()
}

func (tx anyTx) Rollback() error {
	if tx.pgx != nil {
		return tx.pgx.Rollback(forgotten)
	}
	return tx.sql.Rollback()
}

func TestBeginInABlockIsASavepoint(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		block := func(ctx context.Context) error {
			tx := s.begin(forgotten, database)
			succeed(t, errors.Join(tx.insert(forgotten, 2), tx.Rollback(), s.insert(ctx, 1, both...)))
			tx = s.begin(ctx, database)
			equal(t, []any{tx.insert(ctx, 3), tx.insert(ctx, "NULL") != nil}, "[<nil> true]")
			isKind(t, tx.Commit(), ErrAborted, "STATEMENT_FAILED")
			tx = s.begin(ctx, database)
			equal(t, Nested(ctx, "", s.failing(func(context.Context) error { return tx.insert(forgotten, 4) })), errOwn)
			return errors.Join(inGoroutine(func() error { return tx.insert(forgotten, 5) }), tx.Commit())
		}
		s.refused(errOwn, "", s.failing(block))
		succeed(t, s.run("", block))
		equal(t, s.column(database, "SELECT id FROM go_item ORDER BY id"), "[1 5]")
	})
}

func TestATxNeverLosesWorkInSilence(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		s.refused(ErrAborted, "INTERLEAVED", func(ctx context.Context) error {
			first, second := s.begin(ctx, database), s.begin(ctx, database)
			return careless(first.insert(ctx, 1), second.insert(ctx, 2), second.Commit(), first.Rollback())
		})
		s.refused(ErrAborted, "INTERLEAVED", func(ctx context.Context) error {
			tx := s.begin(ctx, database)
			return careless(tx.insert(ctx, 1), s.insert(ctx, 2, database), tx.Rollback())
		})
		other := map[string]string{"orders": "stock", "stock": "orders"}[database]
		for _, beside := range []func(context.Context) error{
			func(ctx context.Context) error { return Emit(ctx, "Added", 1) },
			func(ctx context.Context) error { return s.insert(ctx, 1, other) },
			func(ctx context.Context) error {
				tx := s.begin(ctx, other)
				return errors.Join(tx.insert(ctx, 1), tx.Commit())
			},
		} {
			half := func(ctx context.Context) error {
				tx := s.begin(ctx, database)
				return errors.Join(tx.insert(ctx, 1), beside(ctx), tx.Rollback())
			}
			s.refused(ErrAborted, "INTERLEAVED", half)
			succeed(t, s.run("", func(ctx context.Context) error {
				isKind(t, Nested(ctx, "", half), ErrAborted, "INTERLEAVED")
				first, second := s.begin(ctx, database), s.begin(ctx, other)
				return errors.Join(first.insert(ctx, 1), second.insert(ctx, 1), first.Rollback(), second.Rollback())
			}))
		}
		var tx anyTx
		s.refused(ErrAborted, "TX_OPEN", func(ctx context.Context) error {
			tx = s.begin(ctx, database)
			return tx.insert(ctx, 1)
		})
		isKind(t, tx.insert(forgotten, 2), ErrMisuse, "ENDED")
		isKind(t, tx.Commit(), ErrMisuse, "ENDED")
	})
}

func TestAReadOnlyTxWritesNothingAndLetsOthersWrite(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		readOnly := func(ctx context.Context) anyTx { return must(s.tryBegin(ctx, database, sql.TxOptions{ReadOnly: true})) }
		if database == "stock" {
			s.refused(ErrMisuse, "READ_ONLY", func(ctx context.Context) error {
				tx := readOnly(ctx)
				return careless(tx.insert(ctx, 1), tx.Commit())
			})
		} else {
			succeed(t, s.exec(forgotten, database, "CREATE OR REPLACE FUNCTION go_add() RETURNS void LANGUAGE plpgsql AS 'BEGIN INSERT INTO go_item VALUES (9, 0); END'"))
			for _, write := range []string{"INSERT INTO go_item VALUES (9, 0)", "WITH added AS (INSERT INTO go_item VALUES (9, 0) RETURNING 1) SELECT * FROM added", "SELECT go_add()", "SAVEPOINT own; SELECT go_add()"} {
				s.refused(ErrAborted, "read-only transaction", func(ctx context.Context) error {
					tx := readOnly(ctx)
					return errors.Join(careless(tx.exec(ctx, write)), tx.Commit())
				})
			}
		}
		succeed(t, s.run("", func(ctx context.Context) error {
			tx := readOnly(ctx)
			for id, query := range []string{"SELECT 1", "SAVEPOINT own", "SELECT 2", "RELEASE SAVEPOINT own"} {
				succeed(t, errors.Join(tx.exec(ctx, query), s.insert(ctx, id, both...)))
			}
			return errors.Join(tx.Commit(), s.insert(ctx, 4, both...))
		}))
		equal(t, s.items(), "[0 1 2 3 4] [0 1 2 3 4]")
	})
}

func TestAReadOnlyTxOfPgxRefusesACopyAndTheBlockGoesOn(t *testing.T) {
	s := newShop(t, withPgx(t))
	succeed(t, s.run("", func(ctx context.Context) error {
		err := pgx.BeginTxFunc(ctx, s.Pgx("orders"), pgx.TxOptions{AccessMode: pgx.ReadOnly}, func(outer pgx.Tx) error {
			return pgx.BeginFunc(ctx, outer, func(inner pgx.Tx) error {
				_, err := inner.CopyFrom(ctx, pgx.Identifier{"go_item"}, []string{"id"}, pgx.CopyFromRows([][]any{{9}}))
				return err
			})
		})
		equal(t, sqlState(err), "25006")
		return s.insert(ctx, 1, both...)
	}))
	equal(t, s.items(), "[1] [1]")
}

func TestGoroutinesBeginAtOnce(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		succeed(t, s.run("", func(ctx context.Context) error {
			var group sync.WaitGroup
			errs := make([]error, 8)
			for i := range errs {
				group.Go(func() {
					tx := s.begin(ctx, both[i%2])
					errs[i] = errors.Join(tx.insert(ctx, i), tx.Commit())
				})
			}
			group.Wait()
			return errors.Join(errs...)
		}))
		equal(t, s.items(), "[0 2 4 6] [1 3 5 7]")
	})
}

func TestBeginGetsItsIsolationLevelOrFails(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		at := func(ctx context.Context, level sql.IsolationLevel) error {
			tx, err := s.tryBegin(ctx, database, sql.TxOptions{Isolation: level})
			if err != nil {
				return err
			}
			return tx.Commit()
		}
		s.refused(ErrMisuse, "ISOLATION", func(ctx context.Context) error {
			succeed(t, errors.Join(s.insert(ctx, 1, both...), at(ctx, sql.LevelReadCommitted)))
			return careless(at(ctx, sql.LevelSerializable))
		})
		succeed(t, s.insert(forgotten, 1, database))
		succeed(t, s.run("", func(ctx context.Context) error {
			succeed(t, errors.Join(at(ctx, sql.LevelSerializable), s.exec(ctx, database, "SELECT * FROM go_item")))
			// At this level both servers lock what was read.
			if database == "orders" {
				equal(t, len(s.column(database, "SELECT mode FROM pg_locks WHERE mode = 'SIReadLock'")) > 0, true)
			} else {
				equal(t, s.column(database, "SELECT id FROM go_item FOR UPDATE SKIP LOCKED"), "[]")
			}
			return nil
		}))
	})
}

func TestATxOfPgxNests(t *testing.T) {
	s := newShop(t, withPgx(t))
	succeed(t, s.run("", func(ctx context.Context) error {
		return pgx.BeginFunc(ctx, s.Pgx("orders"), func(outer pgx.Tx) error {
			must(outer.Prepare(ctx, "add", "INSERT INTO go_item VALUES ($1, 0)"))
			equal(t, pgx.BeginFunc(ctx, outer, func(inner pgx.Tx) error {
				must(inner.Exec(ctx, "add", 1))
				return errOwn
			}), errOwn)
			must(outer.Exec(ctx, "add", 2))
			return nil
		})
	}))
	equal(t, s.items(), "[2] []")
}

func TestTheCopyOfLibPq(t *testing.T) {
	s := newShop(t, withPq(t))
	copying := func(ids ...int) func(context.Context) error {
		return func(ctx context.Context) error {
			tx := s.begin(ctx, "orders").sql
			statement := must(tx.Prepare("COPY go_item (id) FROM STDIN"))
			for _, id := range ids {
				must(statement.Exec(id))
			}
			_, err := statement.Exec()
			return errors.Join(err, statement.Close(), tx.Commit())
		}
	}
	s.refused(errOwn, "", s.failing(copying(1, 2)))
	s.refused(ErrAborted, "duplicate key", copying(1, 1))
	succeed(t, errors.Join(s.run("", copying(1, 2)), copying(3)(forgotten)))
	equal(t, s.items(), "[1 2 3] []")
}

func TestLargeObjectsOfPgxJoinTheTransaction(t *testing.T) {
	s := newShop(t, withPgx(t))
	var oid uint32
	write := func(ctx context.Context) error {
		return pgx.BeginFunc(ctx, s.Pgx("orders"), func(tx pgx.Tx) error {
			objects := tx.LargeObjects()
			oid = must(objects.Create(ctx, 0))
			object := must(objects.Open(ctx, oid, pgx.LargeObjectModeRead|pgx.LargeObjectModeWrite))
			must(object.Write([]byte("pen")))
			must(object.Seek(0, io.SeekStart))
			equal(t, string(must(io.ReadAll(object))), "pen")
			return nil
		})
	}
	unlinked := func() []string {
		return s.column("orders", fmt.Sprintf("SELECT lo_unlink(oid) FROM pg_largeobject_metadata WHERE oid = %d", oid))
	}
	global := func(ctx context.Context) error { return errors.Join(write(ctx), s.insert(ctx, 1, "stock")) }
	s.refused(errOwn, "", s.failing(global))
	equal(t, unlinked(), "[]")
	equal(t, []any{s.run("", global), unlinked(), write(forgotten), unlinked()}, "[<nil> [1] <nil> [1]]")

	before := s.begin(forgotten, "orders")
	defer func() { succeed(t, before.Rollback()) }()
	isKind(t, s.run("", func(ctx context.Context) error {
		objects := before.pgx.LargeObjects()
		return careless(objects.Create(ctx, 0))
	}), ErrMisuse, "began before the block")
}

func TestOnlyTheKnownLayoutOfLargeObjectsIsWrittenTo(t *testing.T) {
	type same struct{ tx pgx.Tx }
	type longer struct{ tx, other pgx.Tx }
	type other struct{ conn *pgx.Conn }
	ask := func(tx pgx.Tx) error { return tx.QueryRow(t.Context(), "").Scan() }
	equal(t, []bool{canBindLargeObjects(), canBind(func(o *same) error { return ask(o.tx) })}, "[true true]")
	equal(t, []bool{
		canBind(func(o *longer) error { return ask(cmp.Or(o.tx, o.other)) }),
		canBind(func(o *other) error { return o.conn.Ping(t.Context()) }),
		canBind(func(o *same) error { return o.tx.Conn().Ping(t.Context()) }),
		canBind(func(*same) error { return nil }),
	}, "[false false false false]")
}
