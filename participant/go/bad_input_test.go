package covenant

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"covenant.example/covenant.git/participant/go/covenantv1"
)

func TestBadArguments(t *testing.T) {
	s := newShop(t)
	pools := s.pools
	for text, config := range map[string]Config{
		"no database":      {Coordinator: "http://127.0.0.1:1"},
		"is nil":           {Coordinator: "http://127.0.0.1:1", Databases: map[string]Pool{"a": Pgx(nil)}},
		"one of orders":    {Coordinator: "http://127.0.0.1:1", Databases: pools, KeysIn: "order"},
		"http://HOST:PORT": {Coordinator: "127.0.0.1:1", Databases: pools},
		"one scheme":       {Coordinator: "http://127.0.0.1:1,https://127.0.0.1:2", Databases: pools},
	} {
		_, err := New(config)
		isKind(t, err, ErrSetup, text)
	}
	for _, key := range []string{strings.Repeat("k", 256), "a\x00", "\xff"} {
		isKind(t, s.run(key, s.inserting(1)), ErrMisuse, "255 bytes")
	}
	isKind(t, s.run("", s.inserting(1), WithTimeout(0)), ErrMisuse, "the timeout is 0s")
	isKind(t, s.run("", s.inserting(1), WithLockTimeout(0)), ErrMisuse, "the lock timeout is 0s")
	isKind(t, Nested(t.Context(), "", s.inserting(1)), ErrMisuse, "NO_TRANSACTION")
	isKind(t, s.run("", s.inserting(1), WithRuns(0)), ErrMisuse, "1 or more")
	isKind(t, Emit(t.Context(), "A", 1), ErrMisuse, "NO_TRANSACTION")
	s.refused(ErrMisuse, "NO_BRANCH", func(ctx context.Context) error { return Emit(ctx, "A", 1) })
	s.refused(ErrMisuse, "NESTED", func(ctx context.Context) error {
		_, err := s.Run(ctx, "", s.inserting(1))
		return err
	})
	for text, misuse := range map[string]func(context.Context) error{
		"control characters": func(ctx context.Context) error { return Emit(ctx, "A\n", 1) },
		"unsupported type":   func(ctx context.Context) error { return Emit(ctx, "A", func() {}) },
		"at most 16384": func(ctx context.Context) error {
			return EmitEvent(ctx, &covenantv1.Event{Type: "A", Data: make([]byte, 1<<14)})
		},
		"is a database": func(ctx context.Context) error { return Operation(ctx, "stock", nil) },
		"combine the two": func(ctx context.Context) error {
			return errors.Join(Operation(ctx, "a", nil), Operation(ctx, "a", nil))
		},
		"another kind":                      func(ctx context.Context) error { return careless(s.Pgx("orders").Exec(ctx, "SELECT 1")) },
		`"stok"; give one of orders, stock`: func(ctx context.Context) error { return s.insert(ctx, 1, "stok") },
	} {
		s.refused(ErrMisuse, text, func(ctx context.Context) error { return careless(s.insert(ctx, 1, both...), misuse(ctx)) })
	}
	s.keysIn = ""
	isKind(t, s.run("k", s.inserting(1)), ErrSetup, "KeysIn")
}

func TestADatabaseWithoutAnAgent(t *testing.T) {
	s := newShop(t, func(config *Config) { config.Databases["stok"] = config.Databases["stock"] })
	s.refused(ErrSetup, "DATABASE_UNKNOWN", func(ctx context.Context) error { return s.insert(ctx, 1, "orders", "stok") })
}

func TestAPoolAtAnotherDatabase(t *testing.T) {
	for wrong, pool := range map[string]Pool{"orders": Postgres(openURL(t, env(t, "OTHER_ORDERS_URL"))), "stock": MySQL(openURL(t, env(t, "OTHER_STOCK_URL")))} {
		s := newShop(t, func(config *Config) { config.Databases[wrong], config.KeysIn = pool, wrong })
		right, text := map[string]string{"orders": "stock", "stock": "orders"}[wrong], "connections for "+wrong+" lead to another database"
		// A transaction with one database needs none of the agent's tables.
		succeed(t, s.run("", func(ctx context.Context) error { return s.exec(ctx, wrong, "SELECT 1") }))
		s.refused(ErrSetup, text, func(ctx context.Context) error {
			return errors.Join(s.insert(ctx, 1, right), s.exec(ctx, wrong, "SELECT 1"))
		})
		isKind(t, s.run("k", s.inserting(1)), ErrSetup, text)
	}
	s := newShop(t, func(config *Config) { config.Databases["orders"] = Postgres(config.Databases["stock"].sql) })
	s.refused(ErrSetup, "WRONG_DRIVER", s.inserting(1))
}

func TestASwallowedErrorUnlessASavepointUndidIt(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		for _, databases := range map[string][][]string{"orders": {both, {"orders"}}, "stock": {both}}[database] {
			s.refused(ErrAborted, "STATEMENT_FAILED: a statement in "+database+" failed", func(ctx context.Context) error {
				succeed(t, s.insert(ctx, 1, databases...))
				return careless(s.breaks(ctx, database), s.exec(ctx, database, "SAVEPOINT late"), s.exec(ctx, database, "ROLLBACK TO late"))
			})
		}
		s.refused(ErrAborted, "without an answer from the server", func(ctx context.Context) error {
			return careless(s.insert(ctx, 1, both...), s.exec(ctx, database, "DELETE FROM go_item", "one argument too many", make(chan int)))
		})
		succeed(t, s.run("", func(ctx context.Context) error {
			succeed(t, errors.Join(s.insert(ctx, 1, both...), s.exec(ctx, database, "SAVEPOINT Early")))
			equal(t, s.breaks(ctx, database) != nil, true)
			return s.exec(ctx, database, "rollback to savepoint early")
		}))
		equal(t, s.items(), "[1] [1]")
	})
}

func TestAnErrorAmidRowsIsSeenToo(t *testing.T) {
	s := newShop(t)
	// In MySQL, the error of a plain SELECT would not count.
	const failsAtTheSecondRow = "WITH o AS (SELECT 1 AS id UNION ALL SELECT 2) SELECT (SELECT id FROM go_item WHERE id <= o.id) FROM o"
	for _, database := range both {
		for _, read := range []func(context.Context) error{
			func(ctx context.Context) error {
				return s.DB(database).QueryRowContext(ctx, failsAtTheSecondRow).Scan(new(int))
			},
			func(ctx context.Context) error {
				rows := must(s.DB(database).QueryContext(ctx, failsAtTheSecondRow))
				equal(t, []bool{rows.Next(), rows.Next()}, "[true false]")
				return rows.Err()
			},
			func(ctx context.Context) error {
				return must(s.DB(database).QueryContext(ctx, failsAtTheSecondRow)).Close()
			},
		} {
			s.refused(ErrAborted, "STATEMENT_FAILED", func(ctx context.Context) error {
				succeed(t, errors.Join(s.insert(ctx, 1, both...), s.insert(ctx, 2, both...)))
				equal(t, read(ctx) != nil, true)
				return nil
			})
		}
	}
}

func TestAQueryThatPgxCannotPrepare(t *testing.T) {
	s := newShop(t, withPgx(t))
	succeed(t, s.run("", func(ctx context.Context) error {
		succeed(t, errors.Join(s.insert(ctx, 1, both...), s.exec(ctx, "orders", "SAVEPOINT a")))
		equal(t, sqlState(s.Pgx("orders").QueryRow(ctx, "SELECT nonsense").Scan(new(int))), "42703")
		return s.exec(ctx, "orders", "ROLLBACK TO a")
	}))
	equal(t, s.items(), "[1] [1]")
}

func TestAnotherKeyIsNoSuccessAmongSeveralErrors(t *testing.T) {
	s, key := newShop(t), randomHex(8)
	nothing := func(context.Context) error { return nil }
	succeed(t, s.run(key, nothing))
	s.refused(ErrAborted, "BLOCK_FAILED", func(ctx context.Context) error {
		return errors.Join(s.insert(ctx, 1, both...), s.run("", nothing, WithRuns(0)), s.run(key, nothing, Independent()))
	})
}

func TestTheApplicationCannotEndABranch(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		text, endings := "was not sent", []string{"COMMIT", "PREPARE TRANSACTION 'x'", "ROLLBACK", "SELECT 1; COMMIT; BEGIN"}
		if database == "stock" {
			text, endings = "commits by itself", []string{"COMMIT", "ROLLBACK", "CREATE TABLE never (id INT)"}
		}
		for _, ending := range endings {
			s.refused(ErrMisuse, text, func(ctx context.Context) error {
				return careless(s.insert(ctx, 1, both...), s.exec(ctx, database, ending))
			})
		}
		if s.pools[database].pgx == nil {
			return
		}
		s.refused(ErrMisuse, "a transaction of its own", func(ctx context.Context) error {
			succeed(t, s.insert(ctx, 1, both...))
			batch := &pgx.Batch{}
			batch.BeginTx(pgx.TxOptions{})
			return careless(s.Pgx(database).SendBatch(ctx, batch).Close())
		})
	})
}

type rewritten string

func (r rewritten) RewriteQuery(context.Context, *pgx.Conn, string, []any) (string, []any, error) {
	return string(r), nil, nil
}

func TestAnEndThatReachesTheServerIsNoPlainAbort(t *testing.T) {
	s := newShop(t, withPgx(t))
	for _, ending := range []rewritten{"ROLLBACK", "ROLLBACK AND CHAIN", "ROLLBACK; DO 'BEGIN RAISE serialization_failure; END'"} {
		s.refused(ErrMisuse, "a part of its work may have taken effect", func(ctx context.Context) error {
			return careless(s.insert(ctx, 1, both...), s.exec(ctx, "orders", "SELECT 1", ending), s.insert(ctx, 2, both...))
		})
	}
}

func TestAMyISAMTable(t *testing.T) {
	s := newShop(t)
	must(s.direct["stock"].Exec("CREATE TABLE IF NOT EXISTS go_old (id INT) ENGINE = MyISAM"))
	changing := func(databases ...string) func(context.Context) error {
		return func(ctx context.Context) error {
			return errors.Join(s.insert(ctx, 1, databases...), s.exec(ctx, "stock", "INSERT INTO go_old VALUES (1)"))
		}
	}
	s.refused(ErrMisuse, "MyISAM. That change has taken effect", changing(both...))
	equal(t, EffectOf(s.run("", changing(both...))), EffectPartial)
	succeed(t, s.run("", changing("stock")))
	must(s.direct["stock"].Exec("DROP TABLE go_old"))
}

func TestFullMaxPreparedTransactions(t *testing.T) {
	s := newShop(t)
	count := must(strconv.Atoi(s.column("orders", "SHOW max_prepared_transactions")[0]))
	for i := range count {
		must(s.direct["orders"].Exec(fmt.Sprintf("BEGIN; PREPARE TRANSACTION 'other-%d'", i)))
		defer func() { must(s.direct["orders"].Exec(fmt.Sprintf("ROLLBACK PREPARED 'other-%d'", i))) }()
	}
	isKind(t, s.run("", s.inserting(1)), ErrAborted, "max_prepared_transactions is used up")
	equal(t, []any{s.items(), s.prepared()}, []any{"[] []", count})
}

func TestAPooler(t *testing.T) {
	direct, address := must(url.Parse(env(t, "ORDERS_URL"))), freeAddress(t)
	target := fmt.Sprintf("host=%s port=%s dbname=%s user=%s", direct.Hostname(), direct.Port(), direct.Path[1:], direct.User.Username())
	settings := fmt.Sprintf("[databases]\ntransaction = %s pool_mode=transaction\nstatement = %[1]s pool_mode=statement\n"+
		"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = %s\nunix_socket_dir =\nauth_type = any\n", target, strings.TrimPrefix(address, "127.0.0.1:"))
	if os.Getuid() == 0 {
		settings += "user = nobody\n"
	}
	dir := t.TempDir()
	succeed(t, os.WriteFile(filepath.Join(dir, "pooler.ini"), []byte(settings), 0o600))
	start(t, dir, "/usr/sbin/pgbouncer", "pooler.ini")
	through := func(mode string) *shop {
		pool := openPgx(t, "postgres://app@"+address+"/"+mode+"?default_query_exec_mode=exec")
		eventually(t, "the pooler listens", func() bool { return pool.Ping(t.Context()) == nil })
		return newShop(t, func(config *Config) { config.Databases["orders"] = Pgx(pool) })
	}
	s := through("statement")
	s.refused(ErrAborted, "not allowed in statement pooling mode", s.inserting(1))
	s = through("transaction")
	succeed(t, s.run(randomHex(8), s.inserting(1)))
	equal(t, s.items(), "[1] [1]")
}

type explosive struct{}

func (explosive) Value() (driver.Value, error) { panic("boom") }

func TestAPanicInsideADriverFailsTheTransaction(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		s.refused(ErrAborted, "panicked", func(ctx context.Context) error {
			defer func() { equal(t, recover(), "boom") }()
			marker := map[string]string{"orders": "$1", "stock": "?"}[database]
			return errors.Join(s.insert(ctx, 1, both...), s.exec(ctx, database, "DELETE FROM go_item WHERE id = "+marker, explosive{}))
		})
	})
}

func TestUseAfterTheEnd(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		var kept context.Context
		succeed(t, s.run("", func(ctx context.Context) error {
			kept = ctx
			return s.exec(ctx, database, "SELECT 1")
		}))
		isKind(t, s.insert(kept, 1, database), ErrMisuse, "ENDED")
		isKind(t, Emit(kept, "Late", 1), ErrMisuse, "ENDED")
		equal(t, s.items(), "[] []")
	})
}

func TestRowsThatAreLeftOpen(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		var rows interface {
			Next() bool
			Err() error
		}
		s.refused(ErrMisuse, "STILL_RUNNING", func(ctx context.Context) (err error) {
			succeed(t, errors.Join(s.insert(ctx, 1, both...), s.insert(ctx, 2, both...)))
			if s.pools[database].pgx != nil {
				rows, err = s.Pgx(database).Query(ctx, "SELECT id FROM go_item")
			} else {
				rows, err = s.DB(database).QueryContext(ctx, "SELECT id FROM go_item")
			}
			return err
		})
		equal(t, []bool{rows.Next(), rows.Err() != nil}, "[false true]")
		succeed(t, s.run("", s.inserting(1)))
	})
}

func TestAStatementInsideALoopOverRows(t *testing.T) {
	t.Parallel()
	cov := must(New(Config{Coordinator: env(t, "COVENANT_ENDPOINT"), Databases: map[string]Pool{"stock": MySQL(openURL(t, env(t, "STOCK_URL")))}}))
	defer cov.Close()
	_, err := cov.Run(t.Context(), "", func(ctx context.Context) error {
		rows := must(cov.DB("stock").QueryContext(ctx, "SELECT 1"))
		_, err := cov.DB("stock").ExecContext(ctx, "SELECT 2")
		return errors.Join(err, rows.Close())
	})
	isKind(t, err, ErrMisuse, "rows are still open")
}

func TestADeadlineThatHasPassed(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		succeed(t, s.run("", s.inserting(3)))
		// The deadline must pass in the last statement, and not while the coordinator is asked for the databases. So the
		// timeout grows until this machine gets that far.
		var err error
		for timeout, isAsleep := 150*time.Millisecond, false; !isAsleep && timeout < testTimeout; timeout *= 2 {
			err = s.run("", func(ctx context.Context) error {
				if err := errors.Join(s.insert(ctx, 1, "orders"), s.insert(ctx, 2, database)); err != nil {
					return err
				}
				isAsleep = true
				sleep := map[string]string{"orders": "SELECT pg_sleep(%f + 9)", "stock": "SELECT SLEEP(%f + 2)"}[database]
				return s.exec(ctx, database, fmt.Sprintf(sleep, timeout.Seconds()))
			}, WithTimeout(timeout))
			equal(t, err != nil, true)
		}
		isKind(t, err, ErrAborted, "DEADLINE_EXCEEDED")
		equal(t, errors.Is(err, context.DeadlineExceeded), true)
		succeed(t, s.run("", s.inserting(1)))
	})
}

func TestAConnectionThatIsInATransactionAlready(t *testing.T) {
	stock := openURL(t, env(t, "STOCK_URL"))
	s := newShop(t, func(config *Config) { config.Databases["stock"] = MySQL(stock) })
	must(stock.Exec("BEGIN"))
	must(stock.Exec("INSERT INTO go_item VALUES (1, 0)"))
	s.refused(ErrSetup, "came with an open transaction", s.inserting(2))
}
