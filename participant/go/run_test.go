package covenant

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"covenant.example/covenant.git/participant/go/covenantv1"
)

// These are the two forms of sqlc's DBTX.
var (
	_ interface {
		ExecContext(context.Context, string, ...any) (sql.Result, error)
		PrepareContext(context.Context, string) (*sql.Stmt, error)
		QueryContext(context.Context, string, ...any) (*sql.Rows, error)
		QueryRowContext(context.Context, string, ...any) *sql.Row
	} = (*sql.DB)(nil)
	_ interface {
		Exec(context.Context, string, ...any) (pgconn.CommandTag, error)
		Query(context.Context, string, ...any) (pgx.Rows, error)
		QueryRow(context.Context, string, ...any) pgx.Row
		CopyFrom(context.Context, pgx.Identifier, []string, pgx.CopyFromSource) (int64, error)
		SendBatch(context.Context, *pgx.Batch) pgx.BatchResults
	} = PgxDB{}
)

func TestBothOrNeither(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		if err := s.run("", func(ctx context.Context) error {
			succeed(t, s.insert(ctx, 1, both...))
			return errOwn
		}); err != errOwn {
			t.Fatalf("the block's error became %v", err)
		}
		func() {
			defer func() { equal(t, recover(), "boom") }()
			succeed(t, s.run("", func(ctx context.Context) error {
				succeed(t, s.insert(ctx, 1, both...))
				panic("boom")
			}))
		}()
		result := must(s.Run(t.Context(), "", s.inserting(1)))
		equal(t, []any{s.items(), result.Pending, s.prepared()}, "[[1] [1] [] 0]")
		equal(t, must(s.Client().Get(t.Context(), result.TransactionID, time.Time{})).GetOutcome(), covenantv1.Outcome_OUTCOME_COMMITTED)

		alone := must(s.Run(t.Context(), "", func(ctx context.Context) error { return s.insert(ctx, 2, database) }))
		equal(t, s.column(database, "SELECT id FROM go_item ORDER BY id"), "[1 2]")
		equal(t, must(s.Client().Get(t.Context(), alone.TransactionID, time.Time{})).GetOutcome(), covenantv1.Outcome_OUTCOME_UNKNOWN)
	})
}

func TestABranchThatOnlyReadIsListedOnlyForEvents(t *testing.T) {
	s := newShop(t)
	listed := func(block func(context.Context) error) (names []string) {
		result := must(s.Run(t.Context(), "", block))
		for _, branch := range must(s.Client().Get(t.Context(), result.TransactionID, time.Time{})).GetBranches() {
			names = append(names, branch.GetParticipant())
		}
		return names
	}
	after := func(query string, next func(context.Context) error) func(context.Context) error {
		return func(ctx context.Context) error { return errors.Join(s.exec(ctx, "orders", query), next(ctx)) }
	}
	reads := func(ctx context.Context) error { return s.exec(ctx, "stock", "SELECT 1") }
	equal(t, listed(after("SELECT 1", reads)), "[stock]")
	equal(t, listed(after("WITH w AS (INSERT INTO go_item VALUES (1, 0)) SELECT 1", reads)), "[orders stock]")
	equal(t, listed(after("SELECT 1", func(ctx context.Context) error { return Emit(ctx, "Seen", 1) })), "[orders]")
}

func TestAKeyTakesEffectOnce(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		s.keysIn = database
		key := `it's \ ไทย ` + randomHex(8)
		isKind(t, s.run(key, func(context.Context) error { return errOwn }), errOwn, "")
		var ran atomic.Int32
		var winner string
		var runs sync.WaitGroup
		errs := make([]error, 4)
		for i := range errs {
			runs.Go(func() {
				errs[i] = s.run(key, func(ctx context.Context) error {
					winner = TransactionID(ctx)
					return s.insert(ctx, int(ran.Add(1)), both...)
				})
			})
		}
		runs.Wait()
		repeats := 0
		for _, err := range errs {
			if done, ok := errors.AsType[*Error](err); ok && done.Kind == ErrAlreadyDone && done.TransactionID == winner {
				repeats++
			}
		}
		equal(t, []any{ran.Load(), repeats, s.items()}, "[1 3 [1] [1]]")

		// An inner transaction's key is no success of the outer one.
		isKind(t, s.run("", func(ctx context.Context) error {
			_, err := s.Run(ctx, key, s.inserting(2), Independent())
			return err
		}), ErrAborted, "BLOCK_FAILED")
	})
}

func TestAKeyThatAnotherRunHoldsIsUnknown(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		s.keysIn = database
		key := randomHex(8)
		succeed(t, s.run(key, func(ctx context.Context) error {
			// The second connection is made first, so that the short timeout is spent waiting for the key.
			succeed(t, s.run("", func(ctx context.Context) error { return s.exec(ctx, database, "SELECT 1") }, Independent()))
			isKind(t, s.run(key, s.inserting(2), WithTimeout(2*time.Second), WithRuns(1), Independent()), ErrUnknown, "KEY_IN_USE")
			return s.insert(ctx, 1, both...)
		}))
		equal(t, s.items(), "[1] [1]")
	})
}

func TestAConflictIsRunAgain(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		conflict := map[string]string{"orders": "DO 'BEGIN RAISE serialization_failure; END'", "stock": "SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1205"}[database]
		runs := 0
		block := func(ctx context.Context) error {
			succeed(t, s.insert(ctx, 1, both...))
			if runs++; runs == 2 {
				return careless(s.exec(ctx, database, conflict))
			} else if runs < 4 {
				return fmt.Errorf("wrapped: %w", s.exec(ctx, database, conflict))
			}
			return nil
		}
		isKind(t, s.run("", block, WithRuns(1)), ErrConflict, "wrapped")
		succeed(t, s.run(randomHex(8), block))
		equal(t, []any{runs, s.items()}, "[4 [1] [1]]")
	})
}

func TestADeadlockInMySQLOutlastsASavepoint(t *testing.T) {
	s := newShop(t)
	succeed(t, s.run("", func(ctx context.Context) error {
		return errors.Join(s.insert(ctx, 1, "stock"), s.insert(ctx, 2, "stock"))
	}))
	var holding, runs sync.WaitGroup
	var tries atomic.Int32
	holding.Add(2)
	errs := make([]error, 2)
	for i := range errs {
		meet := sync.OnceFunc(func() {
			holding.Done()
			holding.Wait()
		})
		runs.Go(func() {
			errs[i] = s.run("", func(ctx context.Context) error {
				const update = "UPDATE go_item SET n = n + 1 WHERE id = ?"
				tries.Add(1)
				err := errors.Join(s.exec(ctx, "stock", "SAVEPOINT a"), s.exec(ctx, "stock", update, 1+i))
				meet()
				if s.exec(ctx, "stock", update, 2-i) != nil {
					return careless(s.exec(ctx, "stock", "ROLLBACK TO a"))
				}
				return err
			})
		})
	}
	runs.Wait()
	equal(t, []any{errs, tries.Load() >= 3, s.column("stock", "SELECT n FROM go_item")}, "[[<nil> <nil>] true [2 2]]")
}

func TestGoroutinesShareATransaction(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		succeed(t, s.run("", func(ctx context.Context) error {
			var group sync.WaitGroup
			errs := make([]error, 8)
			for i := range errs {
				group.Go(func() {
					var row pgx.Row
					if errs[i] = s.insert(ctx, i, both...); s.pools[database].pgx != nil {
						row = s.Pgx(database).QueryRow(ctx, "SELECT COUNT(*) FROM go_item")
					} else {
						row = s.DB(database).QueryRowContext(ctx, "SELECT COUNT(*) FROM go_item")
					}
					errs[i] = errors.Join(errs[i], row.Scan(new(int)), Emit(ctx, "Added", i))
				})
			}
			group.Wait()
			return errors.Join(errs...)
		}))
		equal(t, s.items(), "[0 1 2 3 4 5 6 7] [0 1 2 3 4 5 6 7]")
	})
}

func TestTheHandleOfDatabaseSQLBehavesLikeItsPool(t *testing.T) {
	s := newShop(t, func(config *Config) {
		config.Databases["stock"] = MySQL(openURL(t, env(t, "STOCK_URL")+"?multiStatements=true"))
	})
	for database, marker := range map[string]string{"orders": "$1", "stock": "?"} {
		db := s.DB(database)
		succeed(t, db.Ping())
		insert := must(db.Prepare("INSERT INTO go_item VALUES (" + marker + ", NULL)"))
		for id := range 2 {
			succeed(t, s.run("", func(ctx context.Context) error {
				equal(t, must(must(insert.ExecContext(ctx, sql.NullInt32{Int32: int32(id), Valid: true})).RowsAffected()), 1)
				n := sql.NullInt64{Valid: true}
				succeed(t, db.QueryRowContext(ctx, "SELECT n FROM go_item WHERE id = "+marker, id).Scan(&n))
				equal(t, []any{n.Valid, db.QueryRowContext(ctx, "SELECT n FROM go_item WHERE id = 9").Scan(&n)}, []any{false, sql.ErrNoRows})
				rows := must(db.QueryContext(ctx, "SELECT id FROM go_item"))
				equal(t, strings.HasPrefix(must(rows.ColumnTypes())[0].DatabaseTypeName(), "INT"), true)
				return rows.Close()
			}))
		}
	}
	equal(t, s.items(), "[0 1] [0 1]")
	succeed(t, s.run("", func(ctx context.Context) error {
		rows, seen := must(s.DB("stock").QueryContext(ctx, "SELECT 1 AS a; SELECT 2 AS b; SELECT 3 AS c")), ""
		for hasSet := true; hasSet; hasSet = rows.NextResultSet() {
			for name := must(rows.Columns())[0]; name != "b" && rows.Next(); {
				var value string
				succeed(t, rows.Scan(&value))
				seen += name + value
			}
		}
		equal(t, seen, "a1c3")
		return rows.Err()
	}))
}

func TestTheHandleOfPgxBehavesLikeItsPool(t *testing.T) {
	s := newShop(t, withPgx(t))
	db := s.Pgx("orders")
	succeed(t, s.run("", func(ctx context.Context) error {
		equal(t, must(db.CopyFrom(ctx, pgx.Identifier{"go_item"}, []string{"id", "n"}, pgx.CopyFromRows([][]any{{1, 5}, {2, 6}}))), 2)
		rows, _ := db.Query(ctx, "SELECT n, id FROM go_item WHERE id > @least ORDER BY id", pgx.NamedArgs{"least": 0})
		equal(t, must(pgx.CollectRows(rows, pgx.RowToStructByName[struct{ ID, N int }])), "[{1 5} {2 6}]")
		equal(t, []any{rows.CommandTag(), rows.Conn() == nil}, "[SELECT 2 true]")
		rows, _ = db.Query(ctx, "SELECT 1 AS a")
		equal(t, must(pgx.CollectOneRow(rows, pgx.RowToMap)), "map[a:1]")
		equal(t, db.QueryRow(ctx, "SELECT 1 WHERE false").Scan(new(int)), pgx.ErrNoRows)
		equal(t, errors.As(db.QueryRow(ctx, "SELECT 'a'").Scan(new(int)), new(pgx.ScanArgError)), true)

		batch, count := &pgx.Batch{}, 0
		batch.Queue("INSERT INTO go_item VALUES ($1, 0)", 3)
		batch.Queue("SELECT count(*) FROM go_item")
		batch.Queue("INSERT INTO go_item VALUES (4, 0)")
		results := db.SendBatch(ctx, batch)
		equal(t, []any{must(results.Exec()), results.QueryRow().Scan(&count), results.Close()}, "[INSERT 0 1 <nil> <nil>]")
		return s.insert(ctx, count, "stock")
	}))
	equal(t, s.items(), "[1 2 3 4] [3]")
}

func TestASessionReturnsToItsPoolAsItCame(t *testing.T) {
	var stock *sql.DB
	s := newShop(t, func(config *Config) {
		stock = openURL(t, env(t, "STOCK_URL")+"?autocommit=0&wait_timeout=777&innodb_lock_wait_timeout=44")
		config.Databases["stock"] = MySQL(stock)
	})
	session := func() (text string) {
		succeed(t, stock.QueryRow("SELECT CONCAT_WS(' ', @@autocommit + 0, @@wait_timeout, @@innodb_lock_wait_timeout, CONNECTION_ID())").Scan(&text))
		return text
	}
	before := session()
	succeed(t, s.run("", s.inserting(1)))
	isKind(t, s.run("", func(ctx context.Context) error { return errors.Join(s.insert(ctx, 2, both...), errOwn) }), errOwn, "")
	equal(t, session(), before)
	isKind(t, s.run("", func(ctx context.Context) error {
		return errors.Join(s.insert(ctx, 2, both...), Operation(ctx, "nobody", nil))
	}), ErrAborted, "PARTICIPANT_UNKNOWN")
	equal(t, []any{s.items(), s.prepared(), strings.HasPrefix(session(), "0 777 44 ")}, "[[1] [1] 0 true]")
}
