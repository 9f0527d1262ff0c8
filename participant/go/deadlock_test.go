package covenant

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"covenant.example/covenant.git/participant/go/covenantv1"
	"covenant.example/covenant.git/participant/go/internal/wire"
)

// cancelled has statements that fail as those do that an agent cancels.
var cancelled = map[string]string{"orders": "DO 'BEGIN RAISE query_canceled; END'", "stock": "SIGNAL SQLSTATE '70100' SET MYSQL_ERRNO = 1317"}

// pretendCycle makes the coordinator call every transaction the victim of a cycle with that length, or of none with 0.
func (s *shop) pretendCycle(length *atomic.Uint32) {
	s.client = must(New(Config{Databases: s.pools, Coordinator: proxyTo(s.t, func(p passage) error {
		if p.method != "GetDeadlock" {
			return p.forward()
		}
		if length := length.Load(); length > 0 {
			recast(&wire.GetDeadlockResponse{Deadlock: &wire.Deadlock{Length: length, Description: "A waits for B"}}, p.answer)
		}
		return nil
	})})).client
	s.t.Cleanup(s.directory.client.Close)
}

func TestADeadlockAcrossDatabasesIsBroken(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, _ string) {
		succeed(t, s.run("", s.inserting(1)))
		var holding, runs sync.WaitGroup
		var victims atomic.Int32
		holding.Add(2)
		errs := make([]error, 2)
		for i := range errs {
			meet := sync.OnceFunc(func() {
				holding.Done()
				holding.Wait()
			})
			runs.Go(func() {
				errs[i] = s.run("", func(ctx context.Context) error {
					const update = "UPDATE go_item SET n = n + 1 WHERE id = 1"
					first := s.exec(ctx, both[i], update)
					meet()
					second := s.exec(ctx, both[1-i], update)
					if errors.Is(second, ErrDeadlock) {
						victims.Add(1)
					}
					return errors.Join(first, second)
				}, WithLockTimeout(MaxTimeout))
			})
		}
		runs.Wait()
		equal(t, []any{errs, victims.Load() > 0, s.column("orders", "SELECT n FROM go_item"), s.column("stock", "SELECT n FROM go_item")}, "[[<nil> <nil>] true [2] [2]]")
	})
}

func TestATransactionThatWaitsForItselfIsNotRepeated(t *testing.T) {
	s, runs := newShop(t), 0
	url := s.serve(says("ok"))
	isKind(t, s.run("", func(ctx context.Context) error {
		runs++
		return errors.Join(s.insert(ctx, 1, "stock"), ask(ctx, url+"/1"))
	}), ErrDeadlock, "stock")
	equal(t, []any{runs, s.items()}, "[1 [] []]")
}

func TestAVictimFailsAsAWholeAndKeepsItsAge(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, database string) {
		var length atomic.Uint32
		s.pretendCycle(&length)
		var ids []string
		block := func(ctx context.Context) error {
			ids = append(ids, TransactionID(ctx))
			if succeed(t, s.insert(ctx, 1, both...)); len(ids) == 4 {
				return nil
			}
			_ = careless(Nested(ctx, "", func(ctx context.Context) error { return s.exec(ctx, database, cancelled[database]) }))
			return errOwn
		}
		equal(t, []any{s.run("", block), len(ids)}, []any{errOwn, 1})
		ids = nil
		length.Store(1)
		err := s.run("", block)
		isKind(t, err, ErrDeadlock, "DEADLOCK: A waits for B")
		equal(t, []any{errors.Is(err, ErrConflict), errors.Is(err, ErrAborted), len(ids)}, "[true true 1]")
		ids = nil
		length.Store(2)
		before := time.Now().UnixMilli()
		succeed(t, s.run("", block, WithRuns(1)))
		begun := must(strconv.ParseInt(ids[0][20:], 16, 64))
		equal(t, []any{s.items(), ids[0] != ids[3], ids[0][20:] == ids[3][20:], before <= begun && begun <= time.Now().UnixMilli()}, "[[1] [1] true true true]")
	})
}

func TestACancellationThatNobodyExplainsIsAnOrdinaryConflict(t *testing.T) {
	s, runs := newShop(t, func(config *Config) {
		config.Coordinator = proxyTo(t, func(p passage) error {
			if p.method == "GetDeadlock" {
				return errOwn
			}
			return p.forward()
		})
	}), 0
	isKind(t, s.run("", func(ctx context.Context) error {
		runs++
		return careless(s.insert(ctx, 1, both...), Nested(ctx, "", func(ctx context.Context) error { return s.exec(ctx, "orders", cancelled["orders"]) }))
	}, WithRuns(2)), ErrConflict, "the coordinator did not answer")
	equal(t, []any{runs, s.items()}, "[2 [] []]")
}

func TestAVictimIsRepeatedFiftyTimes(t *testing.T) {
	repeats, victim := repetitions{limit: 1}, victimOf(&wire.Deadlock{Length: 2})
	for n := 1; n <= 51; n++ {
		pause, isRepeated := repeats.after(victim, nil)
		equal(t, []bool{isRepeated, pause <= time.Duration(min(n, 10))*10*time.Millisecond}, []bool{n <= 50, true})
	}
}

func TestAVictimAtItsCommit(t *testing.T) {
	s := newShop(t)
	var length atomic.Uint32
	length.Store(1)
	s.pretendCycle(&length)
	orders := s.direct["orders"]
	must(orders.Exec("CREATE OR REPLACE FUNCTION go_cancel() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE query_canceled; END';" +
		"CREATE CONSTRAINT TRIGGER go_cancel AFTER INSERT ON go_item INITIALLY DEFERRED FOR EACH ROW WHEN (NEW.id = 9) EXECUTE FUNCTION go_cancel()"))
	defer func() { must(orders.Exec("DROP FUNCTION go_cancel CASCADE")) }()
	isKind(t, s.run("", s.inserting(9)), ErrDeadlock, "A waits for B")
	// The coordinator does not know a transaction with one database, so it cannot have chosen that.
	isKind(t, s.run("", func(ctx context.Context) error { return s.insert(ctx, 9, "orders") }), ErrAborted, "DATABASE_ERROR")
}

func TestACancelledClaimLeavesTheKeyUnknown(t *testing.T) {
	s, key, waiter := newShop(t), randomHex(8), make(chan error)
	succeed(t, s.run(key, func(context.Context) error {
		go func() { waiter <- s.run(key, s.inserting(1), WithRuns(1), WithLockTimeout(testTimeout)) }()
		const cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE '%claim%'"
		eventually(t, "the claim is cancelled", func() bool { return len(s.column("orders", cancel)) > 0 })
		isKind(t, <-waiter, ErrUnknown, "KEY_IN_USE")
		return nil
	}))
}

func TestAVictimInACalledService(t *testing.T) {
	s, runs := newShop(t), 0
	var length atomic.Uint32
	length.Store(2)
	s.pretendCycle(&length)
	good, bad := s.serve(says("ok")), s.serve(func(_ http.ResponseWriter, r *http.Request) {
		_ = careless(s.exec(r.Context(), "stock", cancelled["stock"]))
	})
	succeed(t, s.run("", func(ctx context.Context) error {
		succeed(t, ask(ctx, good+"/1"))
		if runs++; runs == 3 {
			return nil
		}
		err := ask(ctx, bad+"/2")
		equal(t, err, "409 covenant: DEADLOCK\n")
		return err
	}))
	equal(t, []any{runs, s.items()}, "[3 [] [1]]")
}

func TestAVictimAtAParticipant(t *testing.T) {
	s := newShop(t)
	found, _ := s.directory.lookUp(t.Context(), "orders")
	var sends atomic.Int32
	s = newShop(t, atExecute(t, func(p passage) error {
		if sends.Add(1) > 2 {
			return p.forward()
		}
		log := &covenantv1.Xid{LineageHigh: must(strconv.ParseUint(found.log[:16], 16, 64)), LineageLow: must(strconv.ParseUint(found.log[16:], 16, 64))}
		reason := &covenantv1.AbortReason{Code: "DEADLOCK", Detail: "DEADLOCK: A waits for B"}
		recast(&covenantv1.ExecuteResponse{Transaction: &covenantv1.Transaction{Outcome: covenantv1.Outcome_OUTCOME_ABORTED, Xid: log, Reason: reason}}, p.answer)
		return nil
	}))
	_, victim, _ := s.runOnce(t.Context(), newID(time.Now()), "", options{}, s.inserting(1))
	isKind(t, victim, ErrDeadlock, "covenant: DEADLOCK: A waits for B")
	succeed(t, s.run("", s.inserting(1), WithRuns(1)))
	equal(t, []any{sends.Load(), s.items()}, "[3 [1] [1]]")
}
