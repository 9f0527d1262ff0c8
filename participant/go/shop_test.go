package covenant

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	_ "github.com/lib/pq"

	"covenant.example/covenant.git/participant/go/internal/mysqlurl"
)

// testTimeout only ends a test that would otherwise hang.
const testTimeout = time.Minute

var (
	both   = []string{"orders", "stock"}
	errOwn = errors.New("the application's own error")
)

func env(t *testing.T, name string) string {
	t.Helper()
	value := os.Getenv(name)
	if value == "" {
		t.Fatalf("%s is not set; these tests need real servers, so run them as CONTRIBUTING.md says", name)
	}
	return value
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func succeed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func equal(t *testing.T, got, want any) {
	t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

// isKind also checks that the error is of no contradicting kind.
func isKind(t *testing.T, err, kind error, text string) {
	t.Helper()
	if !errors.Is(err, kind) || !strings.Contains(err.Error(), text) {
		t.Fatalf("got %v, want an error of the kind %q with %q", err, kind, text)
	}
	for _, other := range []error{ErrAborted, ErrUnknown, ErrAlreadyDone, ErrHeuristic} {
		if other != kind && errors.Is(err, other) && (kind != ErrConflict && kind != ErrDeadlock || other != ErrAborted) {
			t.Fatalf("%v is also of the kind %q", err, other)
		}
	}
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for until := time.Now().Add(testTimeout); !holds(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(until) {
			t.Fatalf("waited in vain until %s", what)
		}
	}
}

func openURL(t *testing.T, url string) *sql.DB {
	open := mysqlurl.Open
	if strings.HasPrefix(url, "postgres") {
		open = func(url string) (*sql.DB, error) { return sql.Open("pgx", url) }
	}
	db := must(open(url))
	t.Cleanup(func() { succeed(t, db.Close()) })
	return db
}

func openPgx(t *testing.T, url string) *pgxpool.Pool {
	pool := must(pgxpool.New(context.Background(), url))
	t.Cleanup(pool.Close)
	return pool
}

// A shop has the table go_item in both databases. At its end nothing may be prepared, and no connection borrowed.
type shop struct {
	*Covenant
	t *testing.T
	// direct are the pools themselves. Tests look at the databases through them, and so notice a connection that has kept a setting.
	direct map[string]*sql.DB
}

func newShop(t *testing.T, changes ...func(*Config)) *shop {
	s := &shop{t: t, direct: map[string]*sql.DB{"orders": openURL(t, env(t, "ORDERS_URL")), "stock": openURL(t, env(t, "STOCK_URL"))}}
	config := Config{
		Coordinator: env(t, "COVENANT_ENDPOINT"),
		Databases:   map[string]Pool{"orders": Postgres(s.direct["orders"]), "stock": MySQL(s.direct["stock"])},
		KeysIn:      "orders",
	}
	for _, change := range changes {
		change(&config)
	}
	s.Covenant = must(New(config))
	for _, db := range s.direct {
		must(db.Exec("CREATE TABLE IF NOT EXISTS go_item (id INT PRIMARY KEY, n INT)"))
		must(db.Exec("DELETE FROM go_item"))
	}
	t.Cleanup(func() {
		s.Close()
		eventually(t, "nothing is prepared", func() bool { return s.prepared() == 0 })
		equal(t, s.column("stock", "SELECT xa_id FROM covenant_session"), "[]")
		for name, pool := range config.Databases {
			if pool.sql != nil && pool.sql.Stats().InUse > 0 || pool.pgx != nil && pool.pgx.Stat().AcquiredConns() > 0 && !drains(pool.pgx) {
				t.Errorf("a connection to %s was not given back", name)
			}
		}
	})
	return s
}

// drains waits, because pgxpool closes connections in the background. It may still count one after Close has returned.
func drains(pool *pgxpool.Pool) bool {
	for until := time.Now().Add(testTimeout); pool.Stat().AcquiredConns() > 0 && time.Now().Before(until); {
		time.Sleep(5 * time.Millisecond)
	}
	return pool.Stat().AcquiredConns() == 0
}

func withPgx(t *testing.T) func(*Config) {
	pool := openPgx(t, env(t, "ORDERS_URL"))
	return func(config *Config) { config.Databases["orders"] = Pgx(pool) }
}

func withPq(t *testing.T) func(*Config) {
	pool := must(sql.Open("postgres", env(t, "ORDERS_URL")+"?sslmode=disable"))
	t.Cleanup(func() { succeed(t, pool.Close()) })
	return func(config *Config) { config.Databases["orders"] = Postgres(pool) }
}

// eachDriver runs a test for the database that each kind of pool leads to.
func eachDriver(t *testing.T, test func(t *testing.T, s *shop, database string)) {
	t.Run("stdlib", func(t *testing.T) { test(t, newShop(t), "orders") })
	t.Run("pgxpool", func(t *testing.T) { test(t, newShop(t, withPgx(t)), "orders") })
	t.Run("pq", func(t *testing.T) { test(t, newShop(t, withPq(t)), "orders") })
	t.Run("mysql", func(t *testing.T) { test(t, newShop(t), "stock") })
}

func (s *shop) exec(ctx context.Context, database, query string, args ...any) (err error) {
	if s.pools[database].pgx != nil {
		_, err = s.Pgx(database).Exec(ctx, query, args...)
	} else {
		_, err = s.DB(database).ExecContext(ctx, query, args...)
	}
	return err
}

func (s *shop) insert(ctx context.Context, id int, databases ...string) error {
	for _, database := range databases {
		if err := s.exec(ctx, database, fmt.Sprintf("INSERT INTO go_item VALUES (%d, 0)", id)); err != nil {
			return err
		}
	}
	return nil
}

// breaks runs a statement that fails with an error which no framework catches on purpose.
func (s *shop) breaks(ctx context.Context, database string) error {
	return s.exec(ctx, database, "INSERT INTO go_item VALUES (NULL, 0)")
}

// inserting is a block that inserts a row in both databases.
func (s *shop) inserting(id int) func(context.Context) error {
	return func(ctx context.Context) error { return s.insert(ctx, id, both...) }
}

func (s *shop) run(key string, block func(context.Context) error, opts ...Option) error {
	_, err := s.Run(s.t.Context(), key, block, opts...)
	return err
}

// column returns the last column of each row.
func (s *shop) column(database, query string) (values []string) {
	rows := must(s.direct[database].Query(query))
	for rows.Next() {
		var value string
		succeed(s.t, rows.Scan(slices.Repeat([]any{&value}, len(must(rows.Columns())))...))
		values = append(values, value)
	}
	succeed(s.t, rows.Err())
	return values
}

func (s *shop) items() string {
	const query = "SELECT id FROM go_item ORDER BY id"
	return fmt.Sprint(s.column("orders", query), s.column("stock", query))
}

func (s *shop) prepared() int {
	return len(s.column("orders", "SELECT gid FROM pg_prepared_xacts")) + len(s.column("stock", "XA RECOVER"))
}

// refused checks that a block fails in this way, and leaves nothing behind.
func (s *shop) refused(kind error, text string, block func(context.Context) error) {
	s.t.Helper()
	isKind(s.t, s.run("", block), kind, text)
	equal(s.t, s.items(), "[] []")
	eventually(s.t, "nothing is prepared", func() bool { return s.prepared() == 0 })
}

// careless swallows errors, as a careless application would.
func careless(...any) error {
	return nil
}
