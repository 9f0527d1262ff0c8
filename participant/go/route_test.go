package covenant

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"runtime/pprof"
	"strings"
	"testing"
	"time"
)

// forgotten is the context of code that was not given the block's.
var forgotten = context.Background()

func inGoroutine(work func() error) error {
	result := make(chan error)
	go func() { result <- work() }()
	return <-result
}

func TestAHandleWorksOutsideTransactions(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		succeed(t, s.insert(forgotten, 1, database))
		if _, isOurs := errors.AsType[*Error](s.insert(forgotten, 1, database)); isOurs {
			t.Fatal("the driver's error was replaced")
		}
		for id, end := range map[int]func(anyTx) error{2: anyTx.Commit, 3: anyTx.Rollback} {
			tx := s.begin(forgotten, database)
			succeed(t, errors.Join(tx.insert(forgotten, id), end(tx)))
		}
		next := s.openRows(forgotten, database, "SELECT id FROM go_item")
		equal(t, []any{next(), s.insert(forgotten, 4, database), next(), next()}, "[true <nil> true false]")
		equal(t, s.column(database, "SELECT id FROM go_item ORDER BY id"), "[1 2 4]")
	})
}

func TestAForgottenContextJoinsTheBlock(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		block := func(ctx context.Context) (err error) {
			equal(t, Nested(ctx, "", s.failing(func(context.Context) error { return s.insert(forgotten, 2, both...) })), errOwn)
			pprof.Do(ctx, pprof.Labels("span", "1"), func(context.Context) { err = s.insert(forgotten, 1, both...) })
			return err
		}
		s.refused(errOwn, "", s.failing(block))
		succeed(t, s.run("", block))
		succeed(t, s.insert(forgotten, 3, database))
		equal(t, s.column(database, "SELECT id FROM go_item ORDER BY id"), "[1 3]")
	})
}

func TestAForgottenContextThatCannotJoinIsRefused(t *testing.T) {
	s := newShop(t)
	s.refused(ErrMisuse, "NO_TRANSACTION", func(ctx context.Context) error {
		return careless(s.insert(ctx, 1, both...), inGoroutine(func() error { return s.insert(forgotten, 2, both...) }))
	})
	// Tracers replace the labels of the goroutine with those of the context that they are given.
	s.refused(ErrMisuse, "NO_TRANSACTION", func(context.Context) (err error) {
		pprof.Do(forgotten, pprof.Labels("span", "1"), func(context.Context) { err = s.insert(forgotten, 2, both...) })
		return err
	})
	hasEnded, late := make(chan struct{}), make(chan error)
	s.refused(errOwn, "", func(context.Context) error {
		go func() {
			<-hasEnded
			late <- s.insert(forgotten, 1, "orders")
			late <- s.run("", func(context.Context) error { return s.insert(forgotten, 2, "orders") })
			late <- s.insert(Outside(forgotten), 3, "orders")
		}()
		return errOwn
	})
	close(hasEnded)
	isKind(t, <-late, ErrMisuse, "covenant.Outside(ctx)")
	equal(t, []any{<-late, <-late, s.items()}, "[<nil> <nil> [2 3] []]")
}

func TestABlockKeepsTheProfilersLabels(t *testing.T) {
	s := newShop(t)
	pprof.Do(t.Context(), pprof.Labels("route", "a"), func(context.Context) {
		succeed(t, s.run("", s.inserting(1)))
		route, _ := pprof.Label(currentLabels(), "route")
		_, isLabelled := pprof.Label(currentLabels(), labelKey)
		equal(t, []any{route, isLabelled}, "[a false]")
	})
}

func TestOtherCodeDoesNotJoinUnlessThePoolIsStrictAndRefusesIt(t *testing.T) {
	s := newShop(t, func(config *Config) { config.Databases["stock"] = config.Databases["stock"].Strict() })
	jobs, results := make(chan string), make(chan error)
	defer close(jobs)
	go func() {
		for database := range jobs {
			results <- s.insert(forgotten, 2, database)
		}
	}()
	equal(t, s.run("", s.failing(func(ctx context.Context) error {
		jobs <- "orders"
		succeed(t, <-results)
		jobs <- "stock"
		isKind(t, <-results, ErrMisuse, "NO_TRANSACTION")
		return errors.Join(s.insert(ctx, 1, both...), s.insert(Outside(ctx), 3, both...))
	})), errOwn)
	equal(t, s.items(), "[2 3] [3]")
}

func TestAForgottenContextJoinsAlsoIfAllPoolsAreStrict(t *testing.T) {
	s := newShop(t, func(config *Config) {
		for name, pool := range config.Databases {
			config.Databases[name] = pool.Strict()
		}
	})
	isKind(t, s.insert(forgotten, 9, "stock"), ErrMisuse, "its pool is strict")
	succeed(t, s.run("", func(ctx context.Context) error {
		_ = careless(s.insert(forgotten, 1, "stock"))
		tx := s.begin(ctx, "orders")
		return errors.Join(tx.insert(forgotten, 1), Nested(ctx, "", func(context.Context) error { return tx.insert(forgotten, 2) }), tx.Commit())
	}))
	equal(t, s.items(), "[1 2] [1]")
}

func TestARunWithAForgottenContextFailsTheBlock(t *testing.T) {
	s := newShop(t)
	var ended context.Context
	succeed(t, s.run("", func(ctx context.Context) error { ended = ctx; return nil }))
	for _, other := range []context.Context{forgotten, context.WithoutCancel(ended)} {
		s.refused(ErrMisuse, "Independent()", func(ctx context.Context) error {
			_, err := s.Run(other, "", s.inserting(2))
			return careless(s.insert(ctx, 1, both...), err)
		})
	}
	s.refused(ErrMisuse, "NESTED", func(context.Context) (err error) {
		pprof.Do(forgotten, pprof.Labels("span", "1"), func(context.Context) { _, err = s.Run(forgotten, "", s.inserting(2)) })
		return err
	})
}

func TestAnEventOrAChildWithAForgottenContextFailsTheBlock(t *testing.T) {
	s := newShop(t)
	for _, work := range []func() error{
		func() error { return Emit(forgotten, "Placed", nil) },
		func() error { return Nested(forgotten, "", s.inserting(2)) },
	} {
		s.refused(ErrMisuse, "NO_TRANSACTION", func(ctx context.Context) error {
			return careless(s.insert(ctx, 1, both...), work())
		})
	}
}

func TestARunCommitsSeparatelyOnRequestAndInAnotherGoroutine(t *testing.T) {
	var logged strings.Builder
	s := newShop(t, func(config *Config) { config.Logger = slog.New(slog.NewTextHandler(&logged, nil)) })
	equal(t, s.run("", s.failing(func(ctx context.Context) error {
		must(s.Run(Outside(ctx), "", s.inserting(1)))
		must(s.Run(forgotten, "", s.inserting(2), Independent()))
		equal(t, logged.Len(), 0)
		return inGoroutine(func() error { return errors.Join(s.run("", s.inserting(3)), s.run("", s.inserting(4))) })
	})), errOwn)
	s.Middleware(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		succeed(t, s.run("", s.inserting(5)))
	})).ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(forgotten, http.MethodPost, "/", nil))
	equal(t, []any{s.items(), strings.Count(logged.String(), "is not part of its transaction")}, "[[1 2 3 4 5] [1 2 3 4 5] 1]")
}

func TestACallWithAForgottenContextFailsTheBlock(t *testing.T) {
	s := newShop(t)
	server := httptest.NewServer(s.OptionalMiddleware(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		succeed(t, s.insert(r.Context(), 2, "stock"))
	})))
	defer server.Close()
	for _, allowOutside := range []bool{false, true} {
		s.refused(ErrMisuse, "covenant.Outside(ctx)", func(ctx context.Context) error {
			response, err := (&Transport{AllowOutside: allowOutside}).RoundTrip(must(http.NewRequestWithContext(forgotten, http.MethodPost, server.URL, nil)))
			if err == nil {
				err = response.Body.Close()
			}
			return careless(s.insert(ctx, 1, both...), err)
		})
	}
}

func TestAWriteThatMayHaveLeftABlockWarnsOnce(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		var logged strings.Builder
		s.log = slog.New(slog.NewTextHandler(&logged, nil))
		inTimer := func(work func() error) error {
			result := make(chan error)
			time.AfterFunc(0, func() { result <- work() })
			return <-result
		}
		succeed(t, errors.Join(s.run("", s.inserting(1)), s.insert(forgotten, 2, database)))
		succeed(t, s.run("", func(context.Context) error {
			ofRequest := context.WithValue(forgotten, http.ServerContextKey, &http.Server{})
			succeed(t, inTimer(func() error {
				tx := s.begin(Outside(forgotten), database)
				return errors.Join(tx.insert(forgotten, 3), tx.Commit(), s.insert(Outside(forgotten), 4, database), s.insert(ofRequest, 5, database), s.exec(forgotten, database, "SELECT 1"))
			}))
			equal(t, logged.String(), "")
			return inTimer(func() error { return errors.Join(s.insert(forgotten, 6, database), s.insert(forgotten, 7, database)) })
		}))
		equal(t, []any{strings.Count(logged.String(), "level=WARN"), strings.Contains(logged.String(), "route_test.go")}, "[1 true]")
	})
}

func TestWhatWasTakenBeforeTheBlockJoinsOrIsRefused(t *testing.T) {
	s := newShop(t)
	for database, setting := range map[string]string{"orders": "SET search_path = public", "stock": "SET @tenant = 1"} {
		conn := must(s.DB(database).Conn(forgotten))
		must(conn.ExecContext(forgotten, "SELECT 1"))
		statement := must(s.DB(database).Prepare("INSERT INTO go_item VALUES (2, 0)"))
		onConn := func(ctx context.Context) error {
			_, err := conn.ExecContext(ctx, "INSERT INTO go_item VALUES (1, 0)")
			return err
		}
		s.refused(errOwn, "", s.failing(func(context.Context) error {
			_, err := statement.Exec()
			return errors.Join(err, onConn(forgotten))
		}))
		must(conn.ExecContext(forgotten, setting))
		s.refused(ErrMisuse, "whose session was changed", func(ctx context.Context) error { return careless(onConn(ctx)) })
		succeed(t, errors.Join(conn.Close(), statement.Close()))
	}
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		tx := s.begin(forgotten, database)
		s.refused(ErrMisuse, "began before the block", func(ctx context.Context) error {
			return careless(s.insert(ctx, 1, both...), tx.insert(forgotten, 2))
		})
		succeed(t, errors.Join(tx.insert(forgotten, 3), tx.Commit()))
		equal(t, s.column(database, "SELECT id FROM go_item"), "[3]")
	})
}

func TestAConnOfAHandleKeepsItsSession(t *testing.T) {
	s := newShop(t)
	session := func(on *sql.Conn) (id int) {
		succeed(t, on.QueryRowContext(forgotten, "SELECT CONNECTION_ID()").Scan(&id))
		return id
	}
	first, second := must(s.DB("stock").Conn(forgotten)), must(s.DB("stock").Conn(forgotten))
	before := session(first)
	equal(t, []any{session(second) != before, session(first) == before, first.Close(), second.Close()}, "[true true <nil> <nil>]")
}

func TestAHandleIsSetUpAndClosedLikeAPool(t *testing.T) {
	s := newShop(t)
	s.DB("orders").SetMaxOpenConns(3)
	succeed(t, s.insert(forgotten, 1, "orders"))
	equal(t, []int{s.direct["orders"].Stats().MaxOpenConnections, s.DB("orders").Stats().MaxOpenConnections}, "[3 0]")
	succeed(t, errors.Join(s.DB("orders").Close(), s.insert(forgotten, 2, "orders")))
}

func TestARequestWithoutTheHeaderIsRefusedUnlessThatIsOptional(t *testing.T) {
	s := newShop(t)
	var err error
	handler := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { err = s.insert(forgotten, 1, "stock") })
	request := httptest.NewRequest(http.MethodPost, "/", nil)
	s.Middleware(handler).ServeHTTP(httptest.NewRecorder(), request)
	isKind(t, err, ErrMisuse, "has no header covenant-context")

	server := httptest.NewServer(s.OptionalMiddleware(handler))
	defer server.Close()
	s.refused(errOwn, "", s.failing(func(ctx context.Context) error { return ask(ctx, server.URL) }))
	equal(t, s.run("", s.failing(func(ctx context.Context) error { return ask(Outside(ctx), server.URL) })), errOwn)
	equal(t, s.items(), "[] [1]")
}
