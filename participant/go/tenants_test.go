package covenant

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
)

type tenantKey struct{}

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
		must(0, v.exec(ctx, name))
		return v, func(keep bool) error {
			return v.exec(ctx, map[bool]string{true: "RELEASE ", false: "ROLLBACK TO "}[keep]+name)
		}
	}
	return v
}

// lateTables has one for each set of settings, because a trigger can get only one.
var lateTables []string

func tableFor(settings string) int {
	if !slices.Contains(lateTables, settings) {
		lateTables = append(lateTables, settings)
	}
	return slices.Index(lateTables, settings)
}

// withLateTables makes tables whose deferred triggers note their settings. The result takes those notes.
func withLateTables(t *testing.T, db *sql.DB) func() string {
	must(db.Exec(`CREATE TABLE public.go_late (seen text); GRANT ALL ON public.go_late TO PUBLIC;
CREATE FUNCTION public.go_note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO public.go_late ` + lookInOrders + `; RETURN NULL; END $$`))
	for at := range 12 {
		must(db.Exec(fmt.Sprintf(`CREATE TABLE public.go_late_%d (); GRANT ALL ON public.go_late_%[1]d TO PUBLIC;
CREATE CONSTRAINT TRIGGER go_late_%[1]d AFTER INSERT ON public.go_late_%[1]d INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION public.go_note()`, at)))
		t.Cleanup(func() { must(db.Exec(fmt.Sprintf("DROP TABLE public.go_late_%d", at))) })
	}
	t.Cleanup(func() { must(db.Exec("DROP TABLE public.go_late; DROP FUNCTION public.go_note CASCADE")) })
	return func() (seen string) {
		succeed(t, db.QueryRow("WITH d AS (DELETE FROM public.go_late RETURNING seen) SELECT concat(array_agg(seen ORDER BY seen)) FROM d").Scan(&seen))
		return seen
	}
}

// visit runs a random program, and returns what its statements have seen. Only a Tx that commits may have work beside it.
func visit(ctx context.Context, dice *rand.Rand, pool, on visitor, depth int, isKept bool) (seen []string) {
	for range 6 - depth {
		tenant := []string{"red", "blue", ""}[dice.IntN(3)]
		ctx := context.WithValue(ctx, tenantKey{}, tenant)
		switch step, keep := dice.IntN(4), dice.IntN(2) == 0; {
		case step == 0 && depth > 0:
			must(0, on.exec(ctx, choosing(cmp.Or(tenant, "green"), true)))
		case step <= 1 && depth < 2:
			tx, end := on.begin(ctx)
			seen = append(seen, visit(ctx, dice, pool, tx, depth+1, isKept && keep)...)
			must(0, end(keep))
		case step == 2 && depth == 1 && keep:
			// It ends its Tx, so that the trigger has these settings without a block too.
			must(0, on.exec(ctx, fmt.Sprintf("INSERT INTO public.go_late_%d DEFAULT VALUES", tableFor(must(on.look(ctx))))))
			return seen
		case step == 2 && isKept:
			seen = append(seen, must(pool.look(ctx)))
		default:
			seen = append(seen, must(on.look(ctx)))
		}
	}
	return seen
}

func hookedPgx(t *testing.T, most int32) Pool {
	config := must(pgxpool.ParseConfig(env(t, "ORDERS_URL")))
	config.MaxConns, config.PrepareConn = most, func(ctx context.Context, conn *pgx.Conn) (bool, error) { return true, chooseByContext(ctx, conn) }
	pool := must(pgxpool.NewWithConfig(t.Context(), config))
	t.Cleanup(pool.Close)
	return Pgx(pool)
}

func TestAStatementHasTheSameTenantAsWithoutABlock(t *testing.T) {
	hooked := stdlib.OpenDB(*must(pgx.ParseConfig(env(t, "ORDERS_URL"))), stdlib.OptionAfterConnect(chooseByContext), stdlib.OptionResetSession(chooseByContext))
	t.Cleanup(func() { succeed(t, hooked.Close()) })
	with := func(pool Pool) func(*Config) { return func(c *Config) { c.Databases["orders"] = pool } }
	for name, change := range map[string]func(*Config){"pgx": withPgx(t), "pq": withPq(t), "PrepareConn": with(hookedPgx(t, 4)), "ResetSession": with(Postgres(hooked))} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t, change)
			plain, ours := pgxVisitor(s.pools["orders"].pgx), pgxVisitor(s.Pgx("orders"))
			if pool := s.pools["orders"].sql; pool != nil {
				plain, ours = sqlVisitor(pool, lookInOrders), sqlVisitor(s.DB("orders"), lookInOrders)
			}
			takeNotes := withLateTables(t, s.direct["orders"])
			for seed := range uint64(24) {
				want := visit(t.Context(), rand.New(rand.NewPCG(seed, 0)), plain, plain, 0, true)
				notes := takeNotes()
				succeed(t, s.run([]string{"", fmt.Sprint(rand.Uint64())}[seed%2], func(ctx context.Context) error {
					equal(t, visit(ctx, rand.New(rand.NewPCG(seed, 0)), ours, ours, 0, true), want)
					return nil
				}))
				equal(t, takeNotes(), notes)
			}
			if len(lateTables) < 3 {
				t.Fatalf("the triggers had only %q", lateTables)
			}
		})
	}
}

func TestASettingThatChangesNothingGivesNoTriggerALaterTenant(t *testing.T) {
	s := newShop(t, withPgx(t))
	takeNotes := withLateTables(t, s.direct["orders"])
	first, second := "INSERT INTO public.go_late_0 DEFAULT VALUES", "INSERT INTO public.go_late_1 DEFAULT VALUES"
	program := func(ctx context.Context, pool visitor) error {
		for _, statements := range [][]string{{first}, {first, "SET LOCAL work_mem TO DEFAULT"}, {choosing("red", true), second}} {
			tx, end := pool.begin(ctx)
			for _, statement := range statements {
				succeed(t, tx.exec(ctx, statement))
			}
			succeed(t, end(true))
		}
		return nil
	}
	succeed(t, program(t.Context(), pgxVisitor(s.pools["orders"].pgx)))
	notes := takeNotes()
	succeed(t, s.run("", func(ctx context.Context) error { return program(ctx, pgxVisitor(s.Pgx("orders"))) }))
	equal(t, takeNotes(), notes)
}

// onlyOne is a pool of each kind with one connection. If the server isFull, it gets no other.
func onlyOne(t *testing.T, hook func(context.Context, *pgx.Conn) error, isFull bool) (shops []*shop, visitors []visitor) {
	limit := func() func(context.Context, *pgx.ConnConfig) error {
		var count atomic.Int32
		return func(context.Context, *pgx.ConnConfig) error {
			if count.Add(1) > 1 && isFull {
				return errors.New("too many connections")
			}
			return nil
		}
	}
	config := must(pgxpool.ParseConfig(env(t, "ORDERS_URL")))
	config.MaxConns, config.BeforeConnect, config.PrepareConn = 1, limit(), func(ctx context.Context, conn *pgx.Conn) (bool, error) { return true, hook(ctx, conn) }
	pool := must(pgxpool.NewWithConfig(t.Context(), config))
	db := stdlib.OpenDB(*config.ConnConfig, stdlib.OptionBeforeConnect(limit()), stdlib.OptionAfterConnect(hook), stdlib.OptionResetSession(hook))
	db.SetMaxOpenConns(1)
	t.Cleanup(func() {
		pool.Close()
		equal(t, db.Stats().MaxOpenConnections, 1)
		succeed(t, db.Close())
	})
	for _, one := range []Pool{Pgx(pool), Postgres(db)} {
		shops = append(shops, newShop(t, func(c *Config) { c.Databases["orders"] = one }))
	}
	return shops, []visitor{pgxVisitor(shops[0].Pgx("orders")), sqlVisitor(shops[1].DB("orders"), lookInOrders)}
}

func TestAHookIsAskedAlsoWhenItsPoolIsFull(t *testing.T) {
	shops, visitors := onlyOne(t, chooseByContext, false)
	for at, s := range shops {
		succeed(t, s.run("", func(ctx context.Context) error {
			for _, tenant := range []string{"blue", "green", "blue"} {
				equal(t, must(visitors[at].look(context.WithValue(ctx, tenantKey{}, tenant))), tenant+" app "+tenant)
			}
			return nil
		}))
	}
}

func TestOnlyAHookThatSetsNothingDoesWithoutAFurtherConnection(t *testing.T) {
	tracer := func(ctx context.Context, _ *pgx.Conn) error { _ = ctx.Value(tenantKey{}); return nil }
	for want, hook := range map[string]func(context.Context, *pgx.Conn) error{"": tracer, "OTHER_SETTINGS": chooseByContext} {
		shops, visitors := onlyOne(t, hook, true)
		for at, s := range shops {
			equal(t, ReasonOf(s.run("", func(ctx context.Context) error {
				_, first := visitors[at].look(context.WithValue(ctx, tenantKey{}, "blue"))
				_, second := visitors[at].look(context.WithValue(ctx, tenantKey{}, "green"))
				return cmp.Or(first, second)
			})), want)
		}
	}
}

func TestAKeyIsStoredInThePoolsDatabaseAndNotInTheTenants(t *testing.T) {
	s, key := newShop(t, func(c *Config) { c.KeysIn = "stock" }), fmt.Sprint(rand.Uint64())
	s.direct["stock"].SetMaxOpenConns(1)
	must(s.DB("stock").ExecContext(t.Context(), "USE other"))
	succeed(t, s.run(key, func(context.Context) error { return nil }))
	isKind(t, s.run(key, func(context.Context) error { return errOwn }), ErrAlreadyDone, "")
	s.direct["stock"].SetMaxIdleConns(0)
}

func TestEachConnKeepsItsTenantInAndAfterABlock(t *testing.T) {
	s := newShop(t)
	for database, c := range map[string]struct {
		look    string
		choices []string
	}{
		"orders": {lookInOrders, []string{choosing("red", false), choosing("blue", false)}},
		"stock":  {"SELECT CONCAT_WS(' ', DATABASE(), @tenant)", []string{"USE other; SET @tenant = 'red'", "SET @tenant = 7"}},
	} {
		program := func(db *sql.DB, block func(func(context.Context) error) error) (seen []string) {
			first, second := must(db.Conn(t.Context())), must(db.Conn(t.Context()))
			all := []visitor{sqlVisitor(first, c.look), sqlVisitor(second, c.look), sqlVisitor(db, c.look)}
			look := func(ctx context.Context) error {
				for _, one := range all {
					seen = append(seen, must(one.look(ctx)))
				}
				return nil
			}
			succeed(t, errors.Join(block(func(ctx context.Context) error {
				for i, choice := range c.choices {
					for query := range strings.SplitSeq(choice, "; ") {
						succeed(t, all[i].exec(ctx, query))
					}
				}
				return look(ctx)
			}), block(look), look(t.Context()), first.Close(), second.Close()))
			return seen
		}
		want := program(openURL(t, env(t, strings.ToUpper(database)+"_URL")), func(work func(context.Context) error) error { return work(t.Context()) })
		equal(t, program(s.DB(database), func(work func(context.Context) error) error { return s.run("", work) }), want)
		s.direct[database].SetMaxIdleConns(0)
	}
}

func TestWhatTheHandleSetsHoldsForTheBlock(t *testing.T) {
	for _, s := range []*shop{newShop(t, withPgx(t)), newShop(t, withPq(t))} {
		succeed(t, s.run("", func(ctx context.Context) error {
			for _, query := range []string{"SET LOCAL lock_timeout = 9000", "SET LOCAL app.tenant = 1", `/* own */ SET LOCAL search_path = "$user"`, "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE"} {
				succeed(t, s.exec(ctx, "orders", query))
			}
			equal(t, Nested(ctx, "", func(ctx context.Context) error {
				return cmp.Or(s.exec(ctx, "orders", "SET LOCAL app.tenant = 0"), errOwn)
			}), errOwn)
			return s.exec(ctx, "orders", "SELECT 1 / current_setting('app.tenant')::int")
		}))
	}
}

func TestTheErrorGivesATenantsRoleItsGrants(t *testing.T) {
	s := newShop(t)
	s.refused(ErrSetup, "GRANT USAGE ON SCHEMA covenant_agent TO app", func(ctx context.Context) error {
		return errors.Join(s.insert(ctx, 1, both...), s.exec(ctx, "orders", "SET LOCAL ROLE pg_read_all_stats"))
	})
}

func TestADeferredTriggerSeesTheTenantOfItsWrite(t *testing.T) {
	s := newShop(t, withPgx(t))
	succeed(t, s.run("", func(ctx context.Context) error {
		return errors.Join(pgx.BeginFunc(ctx, s.Pgx("orders"), func(tx pgx.Tx) error {
			on := pgxVisitor(tx)
			return errors.Join(on.exec(ctx, "SET LOCAL app.tenant = 7; SET LOCAL plpgsql.check_asserts = off"), on.exec(ctx, `CREATE TEMP TABLE late ();
CREATE FUNCTION pg_temp.note() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN INSERT INTO go_item VALUES (current_setting('app.tenant')::int); RETURN NULL; END $$;
CREATE CONSTRAINT TRIGGER note AFTER INSERT ON late INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pg_temp.note();
INSERT INTO late DEFAULT VALUES`))
		}), s.exec(ctx, "orders", "SELECT 1 / (current_setting('app.tenant') = '')::int"))
	}))
	equal(t, s.items(), "[7] []")
}

func TestAVariableKeepsWhatAQueryHasPutIntoIt(t *testing.T) {
	s := newShop(t)
	succeed(t, s.run("", func(ctx context.Context) error {
		tx, end := sqlVisitor(s.DB("stock"), "SELECT @total + @tax").begin(ctx)
		for _, query := range []string{"SET @total = 0", "SELECT 42 INTO @total", "SELECT 7 INTO @tax"} {
			succeed(t, tx.exec(ctx, query))
		}
		equal(t, must(tx.look(ctx)), 49)
		return end(true)
	}))
}
