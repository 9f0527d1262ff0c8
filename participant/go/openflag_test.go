package covenant

import (
	"context"
	"database/sql"
	"errors"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"covenant.example/covenant.git/participant/go/internal/sqltext"
)

// An eavesdropper writes down the first word of each statement that a connection sends, with | between two round trips.
// A star marks a prepared statement.
type eavesdropper struct {
	net.Conn
	mu       sync.Mutex
	prepared map[string]string
	words    []string
}

func (e *eavesdropper) Write(data []byte) (int, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.words = append(e.words, "|")
	// The messages before the login have no type.
	for rest := data; len(rest) > 0 && rest[0] != 0; {
		end := 1 + int(rest[3])<<8 + int(rest[4])
		switch fields := strings.Split(string(rest[5:end]), "\x00"); rest[0] {
		case 'Q':
			for one := range strings.SplitSeq(fields[0], ";") {
				e.words = append(e.words, sqltext.FirstWord(one))
			}
		case 'P':
			e.prepared[fields[0]] = sqltext.FirstWord(fields[1]) + "*"[:min(1, len(fields[0]))]
		case 'B':
			e.words = append(e.words, e.prepared[fields[1]])
		}
		rest = rest[end:]
	}
	return e.Conn.Write(data)
}

func (e *eavesdropper) take() string {
	e.mu.Lock()
	defer e.mu.Unlock()
	defer func() { e.words = nil }()
	return strings.Trim(strings.Join(e.words, " "), "| ")
}

// eachPgx runs a test with one connection of pgx, in both kinds of pool. The name chain stands for ROLLBACK AND CHAIN there.
func eachPgx(t *testing.T, url string, test func(t *testing.T, s *shop, heard *eavesdropper)) {
	for _, kind := range []string{"stdlib", "pgxpool"} {
		t.Run(kind, func(t *testing.T) {
			config, heard := must(pgxpool.ParseConfig(env(t, url)+"?sslmode=disable&pool_max_conns=1")), &eavesdropper{prepared: map[string]string{}}
			config.ConnConfig.DialFunc = func(ctx context.Context, network, address string) (_ net.Conn, err error) {
				heard.Conn, err = new(net.Dialer).DialContext(ctx, network, address)
				return heard, err
			}
			config.ShouldPing = func(context.Context, pgxpool.ShouldPingParams) bool { return false }
			config.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
				_, err := conn.Prepare(ctx, "chain", "ROLLBACK AND CHAIN")
				return err
			}
			real := must(pgxpool.NewWithConfig(t.Context(), config))
			t.Cleanup(real.Close)
			pool := Pgx(real)
			if kind == "stdlib" {
				db := sql.OpenDB(stdlib.GetPoolConnector(real))
				db.SetMaxIdleConns(0)
				t.Cleanup(func() { succeed(t, db.Close()) })
				pool = Postgres(db)
			}
			test(t, newShop(t, func(config *Config) { config.Databases["orders"] = pool }), heard)
		})
	}
}

// script runs steps in orders, and swallows their errors. The step "stock" makes the transaction global.
func (s *shop) script(steps ...any) func(context.Context) error {
	return func(ctx context.Context) error {
		for _, step := range steps {
			if step == "stock" {
				_ = careless(s.exec(ctx, "stock", "SELECT 1"))
			} else if text, ok := step.(string); ok {
				_ = careless(s.exec(ctx, "orders", text))
			} else if number, ok := step.(int); ok {
				_ = careless(s.exec(ctx, "orders", "INSERT INTO go_item VALUES ($1, 0)", number))
			} else {
				_ = careless(s.exec(ctx, "orders", "SELECT 1", step))
			}
		}
		return nil
	}
}

func TestABranchSendsExactlyTheseStatements(t *testing.T) {
	eachPgx(t, "ORDERS_URL", func(t *testing.T, s *shop, heard *eavesdropper) {
		sends := func(want string, hasKey bool, steps ...any) {
			t.Helper()
			// The first run may connect and prepare.
			for range 2 {
				must(s.direct["orders"].Exec("DELETE FROM go_item"))
				heard.take()
				succeed(t, s.run(map[bool]string{true: randomHex(8)}[hasKey], s.script(steps...)))
			}
			equal(t, heard.take(), want)
			equal(t, s.items(), "[1] []")
		}
		const text = "INSERT INTO go_item VALUES (1, 0)"
		sends("BEGIN | INSERT | COMMIT", false, text)
		sends("BEGIN | INSERT | SELECT | SELECT PREPARE", false, text, "stock")
		sends("BEGIN SELECT | INSERT | SELECT PREPARE", false, "stock", text)
		sends("BEGIN SELECT SELECT | INSERT | COMMIT", true, text)
		sends("BEGIN | INSERT* | COMMIT", false, 1)
		sends("BEGIN | INSERT* | SELECT* | INSERT* PREPARE", false, 1, "stock")
		sends("BEGIN SELECT* | INSERT* | INSERT* PREPARE", false, "stock", 1)
		sends("BEGIN SELECT* INSERT* | INSERT* | COMMIT", true, 1)
		sends("BEGIN SELECT* | WITH | SELECT* | PREPARE", false, "stock", "WITH a AS ("+text+") SELECT 1")
	})
}

func TestNoMarkHidesAnEnd(t *testing.T) {
	const chain = rewritten("ROLLBACK AND CHAIN")
	eachPgx(t, "ORDERS_URL", func(t *testing.T, s *shop, _ *eavesdropper) {
		for _, steps := range [][]any{
			{1, chain, 2},
			{1, "chain", 2},
			{1, chain, 2, "stock"},
			{1, "chain", "stock", "SELECT 1"},
			{1, "stock", chain, 2},
			{1, chain, "RESET ALL", 2},
			{1, "SELECT 1/0", chain, 2},
			{1, "SAVEPOINT a", chain, "SAVEPOINT b", "ROLLBACK TO b", 2},
			{1, rewritten("SELECT 1"), "SAVEPOINT a", "stock", chain, "SAVEPOINT b", "ROLLBACK TO b", 2},
			{1, "CREATE TEMP VIEW v AS SELECT begin atomic FROM (SELECT 1 AS begin) b; ROLLBACK AND CHAIN", 2},
		} {
			t.Log(steps)
			s.refused(ErrMisuse, "a part of its work may have taken effect", s.script(steps...))
		}
	})
	s := newShop(t, withPq(t))
	s.refused(ErrMisuse, "a part of its work may have taken effect", s.script(1, "SET LOCAL standard_conforming_strings = off", `SELECT '\''; ROLLBACK; SELECT ''`))
}

func TestALostMarkIsNoFalseAlarm(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, _ string) {
		unread := "(VALUES(1))"
		for _, steps := range [][]any{
			{1, "SAVEPOINT a", "stock", "ROLLBACK TO a"},
			{1, "SAVEPOINT a", "stock", "SELECT 1/0", "ROLLBACK TO a", unread},
			{1, "SAVEPOINT a", unread, "ROLLBACK TO a"},
			{1, unread, "RESET ALL"},
			{1, "stock", "RESET ALL"},
		} {
			t.Log(steps)
			succeed(t, s.run("", s.script(steps...)))
			equal(t, s.items(), "[1] []")
			must(s.direct["orders"].Exec("DELETE FROM go_item"))
		}
		succeed(t, s.run("", s.script("stock", "SAVEPOINT a")))
		succeed(t, s.run("", func(ctx context.Context) error {
			succeed(t, s.insert(ctx, 1, "orders"))
			equal(t, Nested(ctx, "", func(ctx context.Context) error { return errors.Join(s.script(unread, "stock")(ctx), errOwn) }), errOwn)
			return nil
		}))
		equal(t, s.items(), "[1] []")
	})
}

func TestAPreparedClaim(t *testing.T) {
	eachPgx(t, "ORDERS_URL", func(t *testing.T, s *shop, _ *eavesdropper) {
		key := randomHex(8) + "'\\ü"
		succeed(t, s.run("", s.script(1)))
		succeed(t, s.run(key, s.script("INSERT INTO go_item SELECT 2, 0 WHERE current_setting('lock_timeout') = '0'")))
		isKind(t, s.run(key, s.script(3), WithTimeout(time.Minute)), ErrAlreadyDone, "ALREADY_DONE")
		holder := must(s.direct["orders"].Begin())
		must(holder.Exec("INSERT INTO covenant_agent.key (key, transaction_id) VALUES ('held', '')"))
		err := s.run("held", s.script(4), WithLockTimeout(20*time.Millisecond), WithRuns(1))
		succeed(t, holder.Rollback())
		isKind(t, err, ErrUnknown, "")
		equal(t, s.items(), "[1 2] []")
	})
}

func TestPreparedStatementsInAnotherDatabase(t *testing.T) {
	eachPgx(t, "OTHER_ORDERS_URL", func(t *testing.T, s *shop, _ *eavesdropper) {
		s.refused(ErrSetup, "lead to another database", s.script("CREATE TABLE IF NOT EXISTS go_item (id INT, n INT)", 1, "stock"))
		isKind(t, s.run("k", s.script()), ErrSetup, "lead to another database")
	})
	eachPgx(t, "ORDERS_URL", func(t *testing.T, s *shop, _ *eavesdropper) {
		s.refused(ErrSetup, "lead to another database", s.script(1, "UPDATE covenant_agent.identity SET identity = 'other'", "stock"))
	})
}

func TestAPoolThatDiscardsStatements(t *testing.T) {
	eachPgx(t, "ORDERS_URL", func(t *testing.T, s *shop, _ *eavesdropper) {
		succeed(t, s.run("", s.script(1, "stock")))
		succeed(t, s.exec(t.Context(), "orders", "DISCARD ALL"))
		succeed(t, s.run("", s.inserting(2)))
		equal(t, s.items(), "[1 2] [2]")
	})
}
