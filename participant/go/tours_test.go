package covenant

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
)

type (
	tenantKey struct{}
	spanKey   struct{}
)

// tours is how many random programs each kind of pool gets.
const tours = 30

const lookInOrders = "SELECT concat(current_setting('search_path'), ' ', current_user, ' ', current_setting('app.tenant', true))"

func choosing(tenant string, isLocal bool) string {
	verb, role := map[bool]string{false: "SET", true: "SET LOCAL"}[isLocal], map[bool]string{false: "none", true: "pg_read_all_stats"}[tenant == "red"]
	return fmt.Sprintf("%s search_path = %s; SELECT set_config('app.tenant', '%[2]s', %[3]v); %[1]s ROLE %[4]s", verb, tenant, isLocal, role)
}

func chooseByContext(ctx context.Context, conn *pgx.Conn) error {
	tenant, _ := ctx.Value(tenantKey{}).(string)
	_, err := conn.Exec(ctx, choosing(cmp.Or(tenant, "public"), false))
	return err
}

// A visitor is a pool, a Conn or a Tx.
type visitor struct {
	exec  func(ctx context.Context, query string) error
	look  func(ctx context.Context) (string, error)
	begin func(ctx context.Context) (_ visitor, end func(keep bool) error)
}

type pgxUser interface {
	pgxQuerier
	Begin(context.Context) (pgx.Tx, error)
	QueryRow(context.Context, string, ...any) pgx.Row
}

func pgxVisitor(db pgxUser) visitor {
	return visitor{
		exec: func(ctx context.Context, query string) error { _, err := db.Exec(ctx, query); return err },
		look: func(ctx context.Context) (seen string, err error) {
			err = db.QueryRow(ctx, lookInOrders).Scan(&seen)
			return seen, err
		},
		begin: func(ctx context.Context) (visitor, func(bool) error) {
			tx := must(db.Begin(ctx))
			return pgxVisitor(tx), func(keep bool) error {
				return map[bool]func(context.Context) error{true: tx.Commit, false: tx.Rollback}[keep](ctx)
			}
		},
	}
}

type sqlUser interface {
	querier
	QueryRowContext(context.Context, string, ...any) *sql.Row
}

func sqlVisitor(db sqlUser, look string) (v visitor) {
	v.exec = func(ctx context.Context, query string) error { _, err := db.ExecContext(ctx, query); return err }
	v.look = func(ctx context.Context) (seen string, err error) {
		err = db.QueryRowContext(ctx, look).Scan(&seen)
		return seen, err
	}
	v.begin = func(ctx context.Context) (visitor, func(bool) error) {
		if pool, ok := db.(*sql.DB); ok {
			tx := must(pool.BeginTx(ctx, nil))
			return sqlVisitor(tx, look), func(keep bool) error { return map[bool]func() error{true: tx.Commit, false: tx.Rollback}[keep]() }
		}
		name := fmt.Sprint("SAVEPOINT s", rand.Uint64())
		_ = careless(v.exec(ctx, name)) // The next statement reports a refusal.
		return v, func(keep bool) error {
			return v.exec(ctx, map[bool]string{true: "RELEASE ", false: "ROLLBACK TO "}[keep]+name)
		}
	}
	return v
}

// withLateTable makes a table whose deferred trigger notes its settings. The result takes those notes.
func withLateTable(t *testing.T, db *sql.DB) func() string {
	must(db.Exec(`CREATE TABLE public.go_seen (seen text); CREATE TABLE public.go_late (); GRANT ALL ON public.go_seen, public.go_late TO PUBLIC;
CREATE FUNCTION public.go_note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO public.go_seen ` + lookInOrders + `; RETURN NULL; END $$;
CREATE FUNCTION public.go_become(text) RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.tenant', $1, true) $$;
CREATE CONSTRAINT TRIGGER go_late AFTER INSERT ON public.go_late INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION public.go_note()`))
	t.Cleanup(func() {
		must(db.Exec("DROP TABLE public.go_seen, public.go_late; DROP FUNCTION public.go_note, public.go_become"))
	})
	return func() (seen string) {
		succeed(t, db.QueryRow("WITH d AS (DELETE FROM public.go_seen RETURNING seen) SELECT concat(array_agg(seen ORDER BY seen)) FROM d").Scan(&seen))
		return seen
	}
}

// A tour is a random program. In one that isUniform, each connection chooses the same tenant in the same way.
type tour struct {
	dice                *rand.Rand
	pool                visitor
	isUniform, isHooked bool
	// hasSpans gives each context another value for the hook to read, and isAlone leaves no connection for work beside a Tx.
	hasSpans, isAlone, byFunction bool
	usual                         string
	seen                          []string
}

func (r *tour) tenant() string {
	if other := []string{"red", "blue", "green"}[r.dice.IntN(3)]; !r.isUniform && r.dice.IntN(6) == 0 {
		return other
	}
	return r.usual
}

func (r *tour) choose(ctx context.Context, on visitor) error {
	if r.byFunction {
		return on.exec(ctx, "SELECT public.go_become('"+r.tenant()+"')")
	}
	return on.exec(ctx, choosing(r.tenant(), true))
}

// visit runs steps until one fails. Only a Tx that commits may have work beside it.
func (r *tour) visit(ctx context.Context, on visitor, depth int, isKept bool) (err error) {
	for left := 4 - depth; left > 0 && err == nil; left-- {
		ctx := context.WithValue(ctx, tenantKey{}, r.tenant())
		if r.hasSpans {
			ctx = context.WithValue(ctx, spanKey{}, r.dice.Int())
		}
		isBeside := depth == 1 && isKept && !r.isAlone
		switch step, keep := r.dice.IntN(6), r.dice.IntN(3) > 0; {
		case step == 0 && depth > 0 && !r.isUniform:
			err = r.choose(ctx, on)
		case step == 1 && depth < 2, depth == 0 && !r.isHooked && (r.isUniform || step > 0), depth == 0 && step < 3:
			err = r.inTx(ctx, on, depth+1, keep, isKept)
		case step == 2 && isBeside:
			err = r.inTx(ctx, r.pool, 2, keep, false)
		case step == 3:
			err = on.exec(ctx, "INSERT INTO public.go_late DEFAULT VALUES")
		case step == 4 && isBeside && (r.isHooked || !r.isUniform):
			err = r.look(ctx, r.pool)
		default:
			err = r.look(ctx, on)
		}
	}
	return err
}

func (r *tour) inTx(ctx context.Context, on visitor, depth int, keep, isKept bool) (err error) {
	tx, end := on.begin(ctx)
	if !r.isHooked && (r.isUniform || r.dice.IntN(6) > 0) {
		err = r.choose(ctx, tx)
	}
	if err == nil {
		err = r.visit(ctx, tx, depth, isKept && keep)
	}
	return cmp.Or(err, end(keep))
}

func (r *tour) look(ctx context.Context, on visitor) error {
	seen, err := on.look(ctx)
	if err == nil {
		r.seen = append(r.seen, seen)
	}
	return err
}

type hook = func(context.Context, *pgx.Conn) error

func hookedPgx(t *testing.T, most int32, run hook) Pool {
	config := must(pgxpool.ParseConfig(env(t, "ORDERS_URL")))
	config.MaxConns, config.PrepareConn = most, func(ctx context.Context, conn *pgx.Conn) (bool, error) {
		_ = ctx.Value(spanKey{})
		return true, run(ctx, conn)
	}
	pool := must(pgxpool.NewWithConfig(t.Context(), config))
	t.Cleanup(pool.Close)
	return Pgx(pool)
}

func hookedSQL(t *testing.T, most int, run hook) Pool {
	db := stdlib.OpenDB(*must(pgx.ParseConfig(env(t, "ORDERS_URL"))), stdlib.OptionAfterConnect(run), stdlib.OptionResetSession(run))
	db.SetMaxOpenConns(most)
	t.Cleanup(func() {
		equal(t, db.Stats().MaxOpenConnections, most)
		succeed(t, db.Close())
	})
	return Postgres(db)
}

func withOrders(pool Pool) func(*Config) {
	return func(c *Config) { c.Databases["orders"] = pool }
}

// visitors are the pool of orders and its handle.
func (s *shop) visitors() (plain, ours visitor) {
	if pool := s.pools["orders"].sql; pool != nil {
		return sqlVisitor(pool, lookInOrders), sqlVisitor(s.DB("orders"), lookInOrders)
	}
	return pgxVisitor(s.pools["orders"].pgx), pgxVisitor(s.Pgx("orders"))
}

func TestAProgramHasTheResultThatItHasWithoutABlockOrIsRefused(t *testing.T) {
	for name, change := range map[string]func(*Config){
		"pgx": withPgx(t), "pq": withPq(t),
		"hook of pgx": withOrders(hookedPgx(t, 4, chooseByContext)), "hook of pgx, full": withOrders(hookedPgx(t, 1, chooseByContext)),
		"hook of sql": withOrders(hookedSQL(t, 4, chooseByContext)), "hook of sql, full": withOrders(hookedSQL(t, 1, chooseByContext)),
	} {
		t.Run(name, func(t *testing.T) {
			s, refusals := newShop(t, change), 0
			plain, ours := s.visitors()
			takeNotes := withLateTable(t, s.direct["orders"])
			for seed := range uint64(tours) {
				begin := func(pool visitor) *tour {
					return &tour{
						dice: rand.New(rand.NewPCG(seed, 0)), pool: pool, usual: []string{"red", "blue"}[seed/3%2], isUniform: seed%3 == 0, byFunction: seed%5 < 2,
						isHooked: strings.Contains(name, "hook"), hasSpans: strings.Contains(name, "of pgx"), isAlone: strings.Contains(name, "full"),
					}
				}
				want, got := begin(plain), begin(ours)
				succeed(t, want.visit(t.Context(), plain, 0, true))
				notes := takeNotes()
				ctx := context.WithValue(t.Context(), tenantKey{}, want.usual)
				// The role of red has no right on the table of keys.
				key := map[bool]string{true: fmt.Sprint(rand.Uint64())}[seed%2 == 0 && want.usual != "red"]
				_, err := s.Run(ctx, key, func(ctx context.Context) error { return got.visit(ctx, ours, 0, true) })
				if ReasonOf(err) == "OTHER_SETTINGS" && !got.isUniform {
					want.seen, notes, err = want.seen[:len(got.seen)], "", nil
					refusals++
				}
				if stored := takeNotes(); err != nil || !slices.Equal(got.seen, want.seen) || stored != notes {
					t.Fatalf("seed %d: %v, saw %q and stored %s; want %q and %s", seed, err, got.seen, stored, want.seen, notes)
				}
			}
			if refusals == 0 || refusals >= tours*2/3 {
				t.Fatalf("%d programs were refused", refusals)
			}
		})
	}
}
