package covenant

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"google.golang.org/protobuf/proto"

	"covenant.example/covenant.git/participant/go/covenantv1"
	"covenant.example/covenant.git/participant/go/internal/wire"
)

// failing is a block that fails after its work has succeeded.
func (s *shop) failing(block func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		succeed(s.t, block(ctx))
		return errOwn
	}
}

func (s *shop) openRows(ctx context.Context, database, query string) (next func() bool) {
	if s.pools[database].pgx != nil {
		return must(s.Pgx(database).Query(ctx, query)).Next
	}
	return must(s.DB(database).QueryContext(ctx, query)).Next
}

func TestAChildFailsAlone(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		succeed(t, s.run("", func(ctx context.Context) error {
			// Both branches are opened two children deep.
			equal(t, Nested(ctx, "", s.failing(func(ctx context.Context) error { return Nested(ctx, "", s.inserting(2)) })), errOwn)
			succeed(t, s.insert(ctx, 1, both...))
			succeed(t, Nested(ctx, "", func(ctx context.Context) error {
				succeed(t, s.insert(ctx, 3, both...))
				isKind(t, Nested(ctx, "", func(ctx context.Context) error {
					return careless(s.insert(ctx, 4, both...), s.breaks(ctx, database))
				}), ErrAborted, "STATEMENT_FAILED")
				return Nested(ctx, "", s.inserting(5))
			}))
			isKind(t, Nested(ctx, "", func(ctx context.Context) error {
				succeed(t, s.insert(ctx, 6, both...))
				next := s.openRows(ctx, database, "WITH o AS (SELECT 1 AS id UNION ALL SELECT 3) SELECT (SELECT id FROM go_item WHERE id <= o.id) FROM o")
				equal(t, []bool{next(), next()}, "[true false]")
				return nil
			}), ErrAborted, "STATEMENT_FAILED")
			defer func() { equal(t, recover(), "boom") }()
			return Nested(ctx, "", func(ctx context.Context) error {
				succeed(t, s.insert(ctx, 7, both...))
				panic("boom")
			})
		}))
		equal(t, s.items(), "[1 3 5] [1 3 5]")
	})
}

func TestAChildSurvivesALockTimeout(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		holder := must(s.direct[database].Begin())
		must(holder.Exec("INSERT INTO go_item VALUES (2, 0)"))
		defer func() { succeed(t, holder.Rollback()) }()
		succeed(t, s.run("", func(ctx context.Context) error {
			succeed(t, s.insert(ctx, 1, both...))
			isKind(t, Nested(ctx, "", s.inserting(2)), ErrConflict, "timeout")
			return s.insert(ctx, 3, both...)
		}, WithLockTimeout(200*time.Millisecond)))
		equal(t, s.items(), "[1 3] [1 3]")
	})
}

func TestAChildWhoseContextEnds(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		succeed(t, s.run("", func(ctx context.Context) error {
			short, cancel := context.WithCancel(ctx)
			defer cancel()
			isKind(t, Nested(short, "", func(ctx context.Context) error {
				succeed(t, s.insert(ctx, 2, both...))
				cancel()
				return careless(s.insert(ctx, 3, database))
			}), ErrAborted, "context canceled")
			isKind(t, Nested(short, "", s.inserting(4)), ErrAborted, "CANCELLED")
			return s.insert(ctx, 1, both...)
		}))
		// The driver closes the connection of a statement that it interrupts.
		isKind(t, s.run("", func(ctx context.Context) error {
			succeed(t, s.insert(ctx, 5, both...))
			return careless(Nested(ctx, "", func(ctx context.Context) error {
				short, cancel := context.WithTimeout(ctx, 2*time.Second)
				defer cancel()
				return s.exec(short, database, map[string]string{"orders": "SELECT pg_sleep(5)", "stock": "SELECT SLEEP(5)"}[database])
			}))
		}), ErrAborted, "without an answer from the server")
		equal(t, s.items(), "[1] [1]")
	})
}

func TestAnAbortDoesNotUndoAMisuse(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		refused := func(kind error, text string, block func(context.Context) error) {
			t.Helper()
			s.refused(kind, text, func(ctx context.Context) error {
				return careless(s.insert(ctx, 1, both...), Nested(ctx, "", func(ctx context.Context) error { return errors.Join(block(ctx), errOwn) }))
			})
		}
		refused(ErrMisuse, "CHILD_OPEN: a statement", func(parent context.Context) error {
			return Nested(parent, "", func(context.Context) error { return s.insert(parent, 2, database) })
		})
		refused(ErrMisuse, "CHILD_OPEN: another", func(parent context.Context) error {
			return Nested(parent, "", func(context.Context) error { return Nested(parent, "", s.inserting(2)) })
		})
		refused(ErrMisuse, "STILL_RUNNING", func(ctx context.Context) error { return careless(s.openRows(ctx, database, "SELECT 1")) })
		refused(ErrMisuse, "STILL_RUNNING", func(ctx context.Context) error {
			return careless(s.openRows(ctx, database, "SELECT 1"), Nested(ctx, "", s.inserting(2)))
		})
		refused(ErrAborted, "STATEMENT_FAILED", func(ctx context.Context) error {
			return careless(s.breaks(ctx, database), Nested(ctx, "", s.inserting(2)))
		})
		refused(ErrMisuse, "ENDED_BY_APPLICATION", func(ctx context.Context) error { return s.exec(ctx, database, "COMMIT") })
		refused(ErrMisuse, "ENDED_BY_APPLICATION", s.failing(func(ctx context.Context) error { return careless(s.exec(ctx, database, "COMMIT")) }))
		// PostgreSQL answers in the same way after a COMMIT AND CHAIN.
		lost := map[string]*Error{"orders": {Kind: ErrMisuse, Code: "may have taken effect"}, "stock": {Kind: ErrAborted, Code: "DATABASE_ERROR"}}[database]
		refused(lost.Kind, lost.Code, func(ctx context.Context) error { return s.exec(ctx, database, "RELEASE SAVEPOINT covenant_1") })
		refused(ErrMisuse, "ENDED: the nested", func(ctx context.Context) error {
			var kept context.Context
			succeed(t, Nested(ctx, "", func(ctx context.Context) error {
				kept = ctx
				return nil
			}))
			return Emit(kept, "Late", 1)
		})
		depth := 1
		var descend func(context.Context) error
		descend = func(ctx context.Context) error {
			depth++
			return Nested(ctx, "", descend)
		}
		refused(ErrMisuse, "TOO_DEEP", descend)
		equal(t, depth, MaxDepth+1)
	})
}

func TestAHiddenCommitInAChildIsAPartialEffect(t *testing.T) {
	s := newShop(t, func(config *Config) {
		settings := must(pgxpool.ParseConfig(env(t, "ORDERS_URL")))
		settings.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
			_, err := conn.Prepare(ctx, "finish", "COMMIT AND CHAIN")
			return err
		}
		pool := must(pgxpool.NewWithConfig(context.Background(), settings))
		t.Cleanup(pool.Close)
		config.Databases["orders"] = Pgx(pool)
	})
	isKind(t, s.run("", func(ctx context.Context) error {
		return careless(Nested(ctx, "", s.failing(func(ctx context.Context) error {
			return careless(s.insert(ctx, 1, both...), s.exec(ctx, "orders", "finish"))
		})))
	}), ErrMisuse, "may have taken effect")
	equal(t, s.items(), "[1] []")
}

func TestAnAbortDoesNotHideAChangeOfMyISAM(t *testing.T) {
	s := newShop(t)
	must(s.direct["stock"].Exec("CREATE TABLE IF NOT EXISTS go_old (id INT) ENGINE = MyISAM"))
	s.refused(ErrMisuse, "NOT_TRANSACTIONAL", func(ctx context.Context) error {
		return careless(s.insert(ctx, 1, both...), Nested(ctx, "", s.failing(func(ctx context.Context) error {
			return s.exec(ctx, "stock", "INSERT INTO go_old VALUES (1)")
		})))
	})
	must(s.direct["stock"].Exec("DROP TABLE go_old"))
}

func TestAChildThatIsLeftOpen(t *testing.T) {
	s := newShop(t)
	leaveOpen := func(ctx context.Context) (finish func() error) {
		begun, goOn, result := make(chan error), make(chan struct{}), make(chan error)
		go func() {
			result <- Nested(ctx, "", func(ctx context.Context) error {
				begun <- s.insert(ctx, 2, both...)
				<-goOn
				return careless(s.insert(ctx, 3, both...))
			})
		}()
		succeed(t, <-begun)
		return func() error {
			close(goOn)
			return <-result
		}
	}
	var finish func() error
	block := func(ctx context.Context) error {
		finish = leaveOpen(ctx)
		return nil
	}
	s.refused(ErrAborted, "CHILD_OPEN", block)
	isKind(t, finish(), ErrMisuse, "ENDED")
	succeed(t, s.run("", func(ctx context.Context) error {
		isKind(t, Nested(ctx, "", block), ErrAborted, "CHILD_OPEN")
		isKind(t, finish(), ErrAborted, "was aborted")
		return s.insert(ctx, 1, both...)
	}))
	equal(t, s.items(), "[1] [1]")
}

func TestACallBelongsToTheScopeThatBeganIt(t *testing.T) {
	s := newShop(t)
	url := s.serve(says("ok"))
	succeed(t, s.run("", func(root context.Context) error {
		equal(t, Nested(root, "", s.failing(func(child context.Context) error {
			return errors.Join(ask(root, url+"/1"), ask(child, url+"/2"), Nested(child, "", func(ctx context.Context) error { return ask(ctx, url+"/3") }))
		})), errOwn)
		eventually(t, "the child's branches are released", func() bool { return s.prepared() == 1 })

		var open *http.Response
		isKind(t, Nested(root, "", func(ctx context.Context) (err error) {
			open, err = post(ctx, url+"/4")
			return err
		}), ErrAborted, "CALL_OPEN")
		_, err := io.ReadAll(open.Body)
		isKind(t, errors.Join(err, open.Body.Close()), ErrAborted, "was aborted")
		eventually(t, "the late receipt is released", func() bool { return s.prepared() == 1 })
		return Nested(root, "", func(ctx context.Context) error { return ask(ctx, url+"/2") })
	}))
	equal(t, s.items(), "[] [1 2]")
}

func TestTheCommitNamesOnlyWhatWasNotAborted(t *testing.T) {
	request := &covenantv1.ExecuteRequest{}
	s := newShop(t, atExecute(t, func(p passage) error {
		recast(p.request, request)
		return p.forward()
	}))
	url := s.serve(func(w http.ResponseWriter, r *http.Request) {
		if Nested(r.Context(), "seat", func(ctx context.Context) error { return Emit(ctx, "Seat", 1) }) != nil {
			w.WriteHeader(http.StatusBadGateway)
		}
	})
	succeed(t, s.run("", func(root context.Context) error {
		for range 2 {
			// Neither the second operation nor 80 events would be allowed, if the first child still counted.
			equal(t, Nested(root, "lost", s.failing(func(ctx context.Context) error {
				for range 40 {
					succeed(t, Emit(ctx, "Lost", 1))
				}
				return Operation(ctx, "nobody", nil)
			})), errOwn)
		}
		return errors.Join(s.insert(root, 1, "orders"), Nested(root, "flight", func(ctx context.Context) error {
			return errors.Join(Emit(ctx, "Flight", 1), Emit(root, "Trip", 1), ask(ctx, url+"/1"))
		}))
	}))
	var events, nodes []string
	for _, event := range request.GetEvents() {
		events = append(events, event.GetType())
	}
	equal(t, []any{events, len(request.GetBranches()), s.items()}, "[[Flight Trip Seat] 2 [1] [1]]")
	_, text, _ := strings.Cut(string(request.GetBranches()[0].GetOperation()), " tree:")
	text, isEarly := strings.CutSuffix(text, " early")
	equal(t, isEarly, true)
	sent := &wire.Tree{}
	succeed(t, proto.Unmarshal(must(base64.RawURLEncoding.DecodeString(text)), sent))
	for _, n := range sent.GetNodes() {
		nodes = append(nodes, fmt.Sprintf("%d %s %t %s %d", n.GetDepth(), n.GetName(), n.GetCall(), n.GetParticipants(), n.GetEvents()))
	}
	equal(t, nodes, []string{"0  false [orders] 1", "1 flight false [] 1", "2 127.0.0.1/1 true [stock] 0", "3 seat false [] 1"})
}

func TestAFirstStatementBehindASavepointHasTheTimeoutsAndARollbackKeepsThem(t *testing.T) {
	s := newShop(t)
	// It divides by zero unless the timeout is set.
	const check = "SELECT 1 / (current_setting('lock_timeout') = '3s')::int"
	succeed(t, s.run("", func(ctx context.Context) error {
		return errors.Join(s.exec(ctx, "orders", "SAVEPOINT a"), s.exec(ctx, "orders", check), s.exec(ctx, "orders", "ROLLBACK TO a"), s.exec(ctx, "orders", check))
	}, WithLockTimeout(3*time.Second)))
}
