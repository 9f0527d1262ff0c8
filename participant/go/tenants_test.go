package covenant

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"strings"
	"testing"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// inTurn runs each list of statements in a Tx of its own.
func inTurn(ctx context.Context, pool visitor, turns ...[]string) (err error) {
	for _, statements := range turns {
		tx, end := pool.begin(ctx)
		for _, statement := range statements {
			err = cmp.Or(err, tx.exec(ctx, statement))
		}
		if err = cmp.Or(err, end(true)); err != nil {
			break
		}
	}
	return err
}

func TestTheErrorNamesTheSettingBothValuesAndTheCure(t *testing.T) {
	s := newShop(t)
	withLateTable(t, s.direct["orders"])
	for _, one := range [][4]string{
		{"orders", "SET LOCAL app.tenant = 'red'", "SET LOCAL app.tenant = 'blue'", "app.tenant is 'blue', but earlier work had 'red'"},
		{"orders", "SET LOCAL search_path = red", "SELECT 1", "search_path is 'red' from other work, but this connection has the pool's default"},
		{"orders", "SELECT 1", "SET ROLE pg_read_all_stats", "role is 'pg_read_all_stats', but earlier work had the default"},
		{"orders", "SELECT go_become('red')", "SELECT 1", "app.tenant is 'red' from other work, but this connection has the pool's default"},
		{"stock", "SET @tenant = 'red'", "SELECT @tenant := 'blue'", "@tenant is 'blue', but earlier work had 'red'"},
		{"stock", "USE other", "SELECT 1", "database is 'other' from other work, but this connection has the pool's default"},
	} {
		s.refused(ErrMisuse, "a transaction has one session in "+one[0]+", where "+one[3]+"; "+cureForTenants, func(ctx context.Context) error {
			return careless(inTurn(ctx, sqlVisitor(s.DB(one[0]), ""), []string{one[1], "SELECT 2"}, []string{one[2], "SELECT 2"}))
		})
	}
}

func TestATenantMayBeComputed(t *testing.T) {
	s := newShop(t)
	for _, value := range []string{"CAST('red' AS text)", "(SELECT lower('RED'))"} {
		turn := []string{"SELECT set_config('app.tenant', " + value + ", true)", "SELECT 1 / (current_setting('app.tenant') = 'red')::int"}
		succeed(t, s.run("", func(ctx context.Context) error { return inTurn(ctx, sqlVisitor(s.DB("orders"), ""), turn, turn, turn) }))
	}
}

func TestProgramsThatSetNothingOrTheSameNeedNoReading(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		pool, choice := sqlVisitor(s.DB(database), ""), "SET @tenant = 'red'"
		if database == "orders" {
			_, pool = s.visitors()
			choice = choosing("blue", true)
		}
		succeed(t, s.run("", func(ctx context.Context) error {
			return errors.Join(pool.exec(ctx, "SELECT abs(1)"), pool.exec(ctx, "SELECT 1"))
		}))
		for _, turn := range [][]string{{"SELECT 1"}, {choice, "SELECT 1"}} {
			succeed(t, s.run("", func(ctx context.Context) error { return inTurn(ctx, pool, turn, turn, turn) }))
		}
		// Each reading begins with the catalog.
		_, hasRead := s.pools[database].server.catalog()
		equal(t, hasRead, false)
	})
}

func TestTheArgumentsOfASettingTellTenantsApart(t *testing.T) {
	s := newShop(t, withPgx(t))
	for second, want := range map[string]string{"red": "", "blue": "OTHER_SETTINGS"} {
		equal(t, ReasonOf(s.run("", func(ctx context.Context) (err error) {
			tenant := new(string)
			for _, *tenant = range []string{"red", second} {
				err = cmp.Or(err, pgx.BeginFunc(ctx, s.Pgx("orders"), func(tx pgx.Tx) error {
					must(tx.Prepare(ctx, "choose", "SELECT set_config($1, $2, $3)"))
					must(tx.Exec(ctx, "choose", "shop.owner", tenant, true))
					return pgxVisitor(tx).exec(ctx, "SELECT 1")
				}))
			}
			return err
		})), want)
	}
}

// lookWith runs a block that looks once with each tenant.
func (s *shop) lookWith(tenants ...string) error {
	_, ours := s.visitors()
	return s.run("", func(ctx context.Context) error {
		for _, tenant := range tenants {
			if _, err := ours.look(context.WithValue(ctx, tenantKey{}, tenant)); err != nil {
				return err
			}
		}
		return s.insert(context.WithValue(ctx, tenantKey{}, tenants[0]), 1, both...)
	})
}

func TestATracerPassesInAFullPool(t *testing.T) {
	tracer := func(ctx context.Context, _ *pgx.Conn) error { _ = ctx.Value(tenantKey{}); return nil }
	for _, pool := range []Pool{hookedPgx(t, 1, tracer), hookedSQL(t, 1, tracer).SameSettings(), hookedSQL(t, 2, tracer)} {
		succeed(t, newShop(t, withOrders(pool)).lookWith("a", "b", "c"))
	}
	isKind(t, newShop(t, withOrders(hookedSQL(t, 1, tracer))).lookWith("a", "b"), ErrMisuse, cureForHooks)
}

func TestAHookCannotEndTheBranch(t *testing.T) {
	for statement, want := range map[string]string{"BEGIN; COMMIT": "OTHER_SETTINGS", "ROLLBACK": "OTHER_SETTINGS", "SELECT 1 / 0": "OTHER_SETTINGS", "RESET ALL": ""} {
		s := newShop(t, withOrders(hookedPgx(t, 1, func(ctx context.Context, conn *pgx.Conn) error {
			if ctx.Value(tenantKey{}) == nil {
				return nil
			}
			return careless(conn.Exec(ctx, statement))
		})))
		equal(t, ReasonOf(s.run("", func(ctx context.Context) error {
			return careless(s.insert(ctx, 1, both...), s.insert(context.WithValue(ctx, tenantKey{}, "red"), 2, "orders"))
		})), want)
		equal(t, s.items(), map[bool]string{true: "[1 2] [1]", false: "[] []"}[want == ""])
	}
}

// releasingPgx sets a tenant only for a context that has one, and resets it in AfterRelease. isGood gives the hooks' results.
func releasingPgx(t *testing.T, isGood func(hook string) bool) Pool {
	config := must(pgxpool.ParseConfig(env(t, "ORDERS_URL")))
	config.PrepareConn = func(ctx context.Context, conn *pgx.Conn) (bool, error) {
		if ctx.Value(tenantKey{}) == "" {
			return isGood("PrepareConn"), nil
		}
		return true, chooseByContext(ctx, conn)
	}
	config.AfterRelease = func(conn *pgx.Conn) bool {
		_, err := conn.Exec(context.Background(), "RESET search_path; RESET app.tenant")
		return err == nil && isGood("AfterRelease")
	}
	pool := must(pgxpool.NewWithConfig(t.Context(), config))
	t.Cleanup(pool.Close)
	return Pgx(pool)
}

func TestAfterReleaseKeepsATenantFromAContextWithoutOne(t *testing.T) {
	s := newShop(t, withOrders(releasingPgx(t, func(string) bool { return true })))
	isKind(t, s.lookWith("public", ""), ErrMisuse, "app.tenant is the default, but earlier work had 'public'")
	succeed(t, s.lookWith("public", "public"))
}

func TestAHookThatReturnsFalseFailsTheBlock(t *testing.T) {
	for _, failing := range []string{"PrepareConn", "AfterRelease"} {
		s := newShop(t, withOrders(releasingPgx(t, func(hook string) bool { return hook != failing })))
		isKind(t, s.lookWith("public", ""), ErrMisuse, "one returned false")
	}
}

func TestAConnGetsNoTenantFromAnotherThatHasSentTheSameStatements(t *testing.T) {
	s := newShop(t)
	withLateTable(t, s.direct["orders"])
	const red, blue, become = "SET app.other = 1; SET app.tenant = 'red'", "SET app.tenant = 'blue'", "SELECT go_become('red')"
	for _, turns := range [][2][]string{{{red}, {red, blue, "SELECT 1"}}, {{become, blue}, {become}}} {
		conns := []*sql.Conn{must(s.DB("orders").Conn(t.Context())), must(s.DB("orders").Conn(t.Context()))}
		s.refused(ErrMisuse, "but this connection has run", func(ctx context.Context) error {
			for i, statements := range turns {
				for _, statement := range statements {
					must(conns[i].ExecContext(ctx, statement))
				}
			}
			return sqlVisitor(conns[0], "").exec(ctx, "SELECT 1")
		})
		succeed(t, errors.Join(conns[0].Close(), conns[1].Close()))
	}
}

func TestAHookDoesNotReplaceWhatATxHasSet(t *testing.T) {
	s := newShop(t, withOrders(hookedPgx(t, 1, chooseByContext)))
	withLateTable(t, s.direct["orders"])
	_, pool := s.visitors()
	for _, choice := range []string{"SET LOCAL app.tenant = 'blue'", "SELECT go_become('blue')"} {
		s.refused(ErrMisuse, "OTHER_SETTINGS", func(ctx context.Context) error {
			tx, end := pool.begin(ctx)
			return careless(tx.exec(ctx, "SELECT 1"), tx.exec(ctx, choice), pool.exec(context.WithValue(ctx, spanKey{}, 1), "SELECT 1"), tx.exec(ctx, "SELECT 1"), end(true))
		})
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

func TestAPoolOfAnotherDatabaseIsRefusedAfterAUse(t *testing.T) {
	wrong := openURL(t, strings.Replace(env(t, "STOCK_URL"), "/stock", "/information_schema", 1))
	wrong.SetMaxOpenConns(1)
	s := newShop(t, func(c *Config) { c.KeysIn, c.Databases["stock"] = "stock", MySQL(wrong) })
	must(s.DB("stock").ExecContext(t.Context(), "USE other"))
	isKind(t, s.run(fmt.Sprint(rand.Uint64()), func(context.Context) error { return nil }), ErrSetup, "WRONG_DATABASE")
}

func TestAConnKeepsItsTenantAfterABlockAndGivesItToNoOther(t *testing.T) {
	s := newShop(t)
	for database, c := range map[string][3]string{
		"orders": {lookInOrders, choosing("blue", false), "blue app blue"},
		"stock":  {"SELECT CONCAT_WS(' ', DATABASE(), @tenant)", "SET @tenant = 'blue'", "stock blue"},
	} {
		db := s.DB(database)
		for _, isShared := range []bool{true, false} {
			conns := []*sql.Conn{must(db.Conn(t.Context())), must(db.Conn(t.Context()))}
			first, second := sqlVisitor(conns[0], c[0]), sqlVisitor(conns[1], c[0])
			err := s.run("", func(ctx context.Context) error {
				if succeed(t, first.exec(ctx, c[1])); isShared {
					succeed(t, second.exec(ctx, c[1]))
				}
				_, err := second.look(ctx)
				return err
			})
			equal(t, ReasonOf(err), map[bool]string{false: "OTHER_SETTINGS"}[isShared])
			equal(t, must(sqlVisitor(s.direct[database], c[0]).look(t.Context())) == c[2], false)
			equal(t, must(first.look(t.Context())), c[2])
			s.direct[database].SetMaxIdleConns(0)
			succeed(t, errors.Join(conns[0].Close(), conns[1].Close()))
			s.direct[database].SetMaxIdleConns(2)
		}
	}
}

func TestAConnChangesNoSettingOfTheHandlesWork(t *testing.T) {
	s := newShop(t)
	withLateTable(t, s.direct["orders"])
	for _, choice := range []string{"SET app.tenant = 'red'", "SELECT go_become('red')"} {
		conn := must(s.DB("orders").Conn(t.Context()))
		s.refused(ErrMisuse, "OTHER_SETTINGS", func(ctx context.Context) error {
			return errors.Join(s.exec(ctx, "orders", "INSERT INTO go_late DEFAULT VALUES"), sqlVisitor(conn, "").exec(ctx, choice))
		})
		succeed(t, conn.Close())
	}
}

func TestAnAbortedCallHidesNoEarlierTrigger(t *testing.T) {
	s := newShop(t)
	withLateTable(t, s.direct["orders"])
	_, pool := s.visitors()
	s.refused(ErrMisuse, "deferred triggers", func(ctx context.Context) error {
		succeed(t, pool.exec(ctx, "INSERT INTO go_late DEFAULT VALUES"))
		equal(t, Nested(ctx, "", func(ctx context.Context) error { return cmp.Or(pool.exec(ctx, "SELECT abs(1)"), errOwn) }), errOwn)
		return inTurn(ctx, pool, []string{"SET LOCAL app.tenant = 'red'"})
	})
}

func TestAHookMaySelectATenantsDatabase(t *testing.T) {
	address := must(url.Parse(env(t, "STOCK_URL")))
	config := mysql.NewConfig()
	config.User, config.Addr, config.DBName = address.User.Username(), address.Host, "stock"
	config.Passwd, _ = address.User.Password()
	succeed(t, config.Apply(mysql.BeforeConnect(func(ctx context.Context, c *mysql.Config) error {
		tenant, _ := ctx.Value(tenantKey{}).(string)
		c.DBName = cmp.Or(tenant, c.DBName)
		return nil
	})))
	db := sql.OpenDB(must(mysql.NewConnector(config)))
	db.SetMaxIdleConns(0)
	t.Cleanup(func() { succeed(t, db.Close()) })
	s := newShop(t, func(c *Config) { c.Databases["stock"] = MySQL(db) })
	succeed(t, s.run("", func(ctx context.Context) error {
		ctx = context.WithValue(ctx, tenantKey{}, "other")
		return errors.Join(s.insert(ctx, 1, "orders"), s.exec(ctx, "stock", "INSERT INTO stock.go_item SELECT 1, 0 FROM DUAL WHERE DATABASE() = 'other'"))
	}))
	equal(t, s.items(), "[1] [1]")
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

func TestTheHandleNeitherLosesItsSettingNorReplacesThatOfATx(t *testing.T) {
	s := newShop(t)
	withLateTable(t, s.direct["orders"])
	_, pool := s.visitors()
	const red, blue = "SET LOCAL app.tenant = 'red'", "SET LOCAL app.tenant = 'blue'"
	s.refused(ErrMisuse, "deferred triggers", func(ctx context.Context) error {
		return cmp.Or(inTurn(ctx, pool, []string{red, "INSERT INTO go_late DEFAULT VALUES"}), pool.exec(ctx, blue))
	})
	s.refused(ErrMisuse, "this connection has run "+blue, func(ctx context.Context) error {
		succeed(t, cmp.Or(pool.exec(ctx, red), inTurn(ctx, pool, []string{"SELECT 1"})))
		tx, end := pool.begin(ctx)
		succeed(t, cmp.Or(tx.exec(ctx, "SAVEPOINT s"), pool.exec(ctx, blue), pool.exec(ctx, "SELECT 1"), tx.exec(ctx, "ROLLBACK TO s")))
		return cmp.Or(pool.exec(ctx, "SELECT 1"), end(true))
	})
}

func TestALastSettingPassesWithoutDeferredTriggers(t *testing.T) {
	for _, s := range []*shop{newShop(t, withPgx(t)), newShop(t, withPq(t))} {
		_, pool := s.visitors()
		succeed(t, s.run("", func(ctx context.Context) error {
			return inTurn(ctx, pool, []string{"SELECT 1"}, []string{"SET LOCAL app.tenant = 'red'"})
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
		return pgx.BeginFunc(ctx, s.Pgx("orders"), func(tx pgx.Tx) error {
			on := pgxVisitor(tx)
			return errors.Join(on.exec(ctx, "SET LOCAL app.tenant = 7; SET LOCAL plpgsql.check_asserts = off"), on.exec(ctx, `CREATE TEMP TABLE late ();
CREATE FUNCTION pg_temp.note() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN INSERT INTO go_item VALUES (current_setting('app.tenant')::int); RETURN NULL; END $$;
CREATE CONSTRAINT TRIGGER note AFTER INSERT ON late INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pg_temp.note();
INSERT INTO late DEFAULT VALUES`))
		})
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
