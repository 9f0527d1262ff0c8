package covenant

import (
	"context"
	"errors"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.opentelemetry.io/otel/trace"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"covenant.example/covenant.git/participant/go/client"
	"covenant.example/covenant.git/participant/go/covenantv1"
)

// withShortCalls is for tests that wait for the end of a call. A busy machine must still have time to send it.
func withShortCalls(config *Config) {
	config.CallTimeout = 4 * time.Second
}

// warmUp asks for the databases with time to spare, so that a short CallTimeout applies only to Execute.
func (s *shop) warmUp() *shop {
	s.directory.timeout = testTimeout
	return s
}

func refusal(code codes.Code, reason string) error {
	return must(status.New(code, "refused by the test").WithDetails(&errdetails.ErrorInfo{Domain: "covenant", Reason: reason})).Err()
}

func TestALostAnswerIsAskedForAgain(t *testing.T) {
	var sends atomic.Int32
	s := newShop(t, atExecute(t, func(p passage) error {
		if err := p.forward(); err != nil || sends.Add(1) > 2 {
			return err
		}
		return errLost
	}))
	succeed(t, s.run("", s.inserting(1)))
	equal(t, []any{sends.Load(), s.items()}, "[3 [1] [1]]")
}

func TestWithoutAnyAnswerOnlyAKeyTells(t *testing.T) {
	s := newShop(t, withShortCalls, atExecute(t, func(p passage) error {
		if err := p.forward(); err != nil {
			return err
		}
		return errLost
	})).warmUp()
	isKind(t, s.run("", s.inserting(1)), ErrUnknown, "may have committed")
	var ran []string
	result := must(s.Run(t.Context(), randomHex(8), func(ctx context.Context) error {
		ran = append(ran, TransactionID(ctx))
		return s.insert(ctx, 2, both...)
	}))
	equal(t, ran, []string{result.TransactionID})
	eventually(t, "both have committed", func() bool { return s.items() == "[1 2] [1 2]" })
}

// held returns a shop whose first Execute never reaches the coordinator, and a function that delivers it late.
func held(t *testing.T, answer func(send int32, p passage) error, changes ...func(*Config)) (*shop, func() error) {
	var sends atomic.Int32
	first := make(chan passage, 1)
	s := newShop(t, append(changes, atExecute(t, func(p passage) error {
		send := sends.Add(1)
		if send == 1 {
			first <- p
		}
		return answer(send, p)
	}))...)
	return s, func() error { return (<-first).forward() }
}

func TestARefusalAfterALostSendLeavesTheBranchesAlone(t *testing.T) {
	s, deliver := held(t, func(send int32, _ passage) error {
		if send == 1 {
			return errLost
		}
		return refusal(codes.FailedPrecondition, "NOT_RUN")
	})
	isKind(t, s.run("", s.inserting(1)), ErrUnknown, "NOT_RUN")
	equal(t, s.prepared(), 2)
	succeed(t, deliver())
	equal(t, s.items(), "[1] [1]")
}

func TestACancelAfterExecuteIsUnknown(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	s, deliver := held(t, func(_ int32, p passage) error {
		cancel()
		<-p.ctx.Done()
		return errLost
	})
	_, err := s.Run(ctx, randomHex(8), s.inserting(1))
	isKind(t, err, ErrUnknown, "may still commit")
	equal(t, []any{errors.Is(err, context.Canceled), s.prepared()}, "[true 2]")
	succeed(t, deliver())
	equal(t, s.items(), "[1] [1]")
}

func TestACancelBeforeExecuteRollsBack(t *testing.T) {
	eachDriver(t, func(t *testing.T, s *shop, _ string) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		_, err := s.Run(ctx, randomHex(8), func(ctx context.Context) error {
			defer cancel()
			return s.insert(ctx, 1, both...)
		})
		isKind(t, err, ErrAborted, "CANCELLED")
		equal(t, []any{errors.Is(err, context.Canceled), s.items()}, "[true [] []]")
	})
	// The client asks for the feed after the branches are prepared, and before it sends Execute.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s := newShop(t, func(config *Config) {
		config.Coordinator = proxyTo(t, func(p passage) error {
			if p.method == "GetFeed" {
				cancel()
			}
			return p.forward()
		})
	})
	_, err := s.Run(ctx, "", func(ctx context.Context) error { return errors.Join(s.insert(ctx, 1, both...), Emit(ctx, "A", 1)) })
	isKind(t, err, ErrAborted, "nothing was sent")
	equal(t, []any{s.items(), s.prepared()}, "[[] [] 0]")
}

func TestAnotherLogIsRunAgainOnlyIfItRefused(t *testing.T) {
	var sends atomic.Int32
	s := newShop(t, atExecute(t, func(p passage) error {
		if sends.Add(1) == 1 {
			return refusal(codes.FailedPrecondition, "OTHER_LOG")
		}
		return p.forward()
	}))
	succeed(t, s.run("", s.inserting(1)))
	equal(t, []any{sends.Load(), s.items()}, "[2 [1] [1]]")

	s, deliver := held(t, func(_ int32, p passage) error {
		view := &covenantv1.Transaction{Outcome: covenantv1.Outcome_OUTCOME_ABORTED, Xid: &covenantv1.Xid{LineageLow: 1}}
		recast(&covenantv1.ExecuteResponse{Transaction: view}, p.answer)
		return nil
	})
	isKind(t, s.run("", s.inserting(1)), ErrUnknown, "another log")
	succeed(t, deliver())
	equal(t, s.items(), "[1] [1]")
}

func TestAManualDecisionIsNoSuccess(t *testing.T) {
	var s *shop
	s = newShop(t, atExecute(t, func(p passage) error {
		must(s.direct["orders"].Exec("ROLLBACK PREPARED '" + s.column("orders", "SELECT gid FROM pg_prepared_xacts")[0] + "'"))
		return p.forward()
	}))
	s.refused(ErrAborted, "BRANCH_MISSING", s.inserting(1))

	heuristic := covenantv1.Heuristic_HEURISTIC_NONE
	s = newShop(t, atExecute(t, func(p passage) error {
		err, answer := p.forward(), &covenantv1.ExecuteResponse{}
		recast(p.answer, answer)
		answer.Transaction.Heuristic, answer.Transaction.Branches[1].State = heuristic, covenantv1.BranchState_BRANCH_STATE_COMMITTING
		heuristic = covenantv1.Heuristic_HEURISTIC_HAZARD
		recast(answer, p.answer)
		return err
	}))
	equal(t, must(s.Run(t.Context(), "", s.inserting(1))).Pending, "[stock]")
	isKind(t, s.run("", s.inserting(2)), ErrHeuristic, "covenant tx show")
}

func TestACoordinatorThatIsGoneRanNothing(t *testing.T) {
	s := newShop(t)
	succeed(t, s.run("", func(ctx context.Context) error {
		return errors.Join(s.exec(ctx, "orders", "SELECT 1"), s.exec(ctx, "stock", "SELECT 1"))
	}))
	s.callTimeout, s.client = 100*time.Millisecond, newClient(t, client.Config{Coordinator: "http://" + freeAddress(t)})
	s.refused(ErrAborted, "COORDINATOR_UNREACHABLE", s.inserting(1))
	s.directory.client.Close()
}

func TestALostAnswerOfADatabase(t *testing.T) {
	for database, words := range map[string][2]string{"orders": {"COMMIT", "PREPARE TRANSACTION"}, "stock": {"ONE PHASE", "XA PREPARE"}} {
		address := must(url.Parse(env(t, strings.ToUpper(database)+"_URL")))
		w := newTap(t, address.Host)
		address.Host = w.address
		pool := Pool{sql: openURL(t, address.String()), isMySQL: database == "stock"}
		s := newShop(t, func(config *Config) { config.Databases[database], config.KeysIn = pool, database })

		w.trigger.Store(&words[1])
		s.refused(ErrAborted, "DATABASE_UNREACHABLE", s.inserting(1))
		w.trigger.Store(&words[0])
		isKind(t, s.run("", func(ctx context.Context) error { return s.insert(ctx, 1, database) }), ErrUnknown, "did not confirm")
		w.trigger.Store(&words[0])
		succeed(t, s.run(randomHex(8), func(ctx context.Context) error { return s.insert(ctx, 2, database) }))
		// The pool now holds a dead connection.
		w.cutAll()
		succeed(t, s.run("", s.inserting(3)))
		equal(t, s.column(database, "SELECT id FROM go_item ORDER BY id"), "[1 2 3]")
	}
}

func TestTheTraceContextTravelsAndOtherMetadataDoesNot(t *testing.T) {
	seen := make(chan []any, 2)
	s := newShop(t, atExecute(t, func(p passage) error {
		request := &covenantv1.ExecuteRequest{}
		recast(p.request, request)
		seen <- []any{request.GetTrace().GetParent(), request.GetTrace().GetState(), metadata.ValueFromIncomingContext(p.ctx, "authorization")}
		return p.forward()
	}))
	const parent = "00-01000000000000000000000000000000-0200000000000000-01"
	span := trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID{1}, SpanID: trace.SpanID{2}, TraceFlags: 1, TraceState: must(trace.ParseTraceState("a=b"))})
	outer := metadata.AppendToOutgoingContext(t.Context(), "authorization", "for another server")
	for id, ctx := range []context.Context{trace.ContextWithSpanContext(outer, span), client.WithTrace(outer, parent, "a=b")} {
		must(s.Run(ctx, "", s.inserting(id)))
		equal(t, <-seen, "["+parent+" a=b []]")
	}
}
