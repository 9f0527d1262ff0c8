package covenant

import (
	"context"
	"errors"
	"math"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"

	"covenant.example/covenant.git/participant/go/client"
	"covenant.example/covenant.git/participant/go/covenantv1"
)

func newClient(t *testing.T, config client.Config) *client.Client {
	c := must(client.New(config))
	t.Cleanup(c.Close)
	return c
}

// transfer encodes an operation of the demo ledger (ledger.proto), with a debit and a credit.
func transfer(from, to string, amount int64) (operation []byte) {
	for i, account := range []string{from, to} {
		leg := protowire.AppendString(protowire.AppendTag(nil, 1, protowire.BytesType), account)
		leg = protowire.AppendVarint(protowire.AppendTag(leg, 2, protowire.VarintType), uint64(i+1))
		leg = protowire.AppendVarint(protowire.AppendTag(leg, 3, protowire.VarintType), uint64(amount))
		leg = protowire.AppendString(protowire.AppendTag(leg, 4, protowire.BytesType), "THB")
		operation = protowire.AppendBytes(protowire.AppendTag(operation, 1, protowire.BytesType), leg)
	}
	return operation
}

func payment(amount int64, events ...*covenantv1.Event) client.Transaction {
	branches := map[string][]byte{"ledger-a": transfer("alice", "bob", amount)}
	return client.Transaction{ID: randomHex(16), Created: time.Now(), Branches: branches, Events: events, WaitUntilCompleted: true}
}

func reasonOf(err error) string {
	if refusal, ok := errors.AsType[*client.Refusal](err); ok {
		return refusal.Reason
	}
	return "no refusal: " + errors.Join(err, errOwn).Error()
}

func TestExecuteAndItsOutcomes(t *testing.T) {
	c, ctx := newClient(t, client.Config{Coordinator: env(t, "COVENANT_ENDPOINT")}), t.Context()
	paid := payment(1)
	first := must(c.Execute(ctx, paid))
	equal(t, []any{must(c.Execute(ctx, paid)).GetXid(), client.Pending(first)}, []any{first.GetXid(), "[]"})
	equal(t, must(c.Abort(ctx, paid.ID, paid.Created)).GetOutcome(), covenantv1.Outcome_OUTCOME_COMMITTED)
	paid.Branches = payment(2).Branches
	_, err := c.Execute(ctx, paid)
	equal(t, errors.As(err, new(*client.Refusal)), true)

	view, err := c.Execute(ctx, payment(math.MaxInt32))
	isKind(t, err, ErrAborted, "INSUFFICIENT_FUNDS at ledger-a")
	equal(t, view.GetReason().GetCode(), "INSUFFICIENT_FUNDS")

	presumed := payment(1)
	presumed.PresumeCommit = true
	equal(t, must(c.Execute(ctx, presumed)).GetPresumption(), covenantv1.Presumption_PRESUMPTION_ABORT)
	presumed.ID, presumed.WaitUntilCompleted = randomHex(16), false
	equal(t, must(c.Execute(ctx, presumed)).GetPresumption(), covenantv1.Presumption_PRESUMPTION_COMMIT)

	fenced := payment(1)
	isKind(t, client.Verdict(must(c.Get(ctx, fenced.ID, fenced.Created))), ErrUnknown, "NOT_FOUND")
	must(c.Abort(ctx, fenced.ID, fenced.Created))
	_, err = c.Execute(ctx, fenced)
	isKind(t, err, ErrAborted, "FENCED_BEFORE_EXECUTE")

	for text, bad := range map[string]client.Transaction{
		"0 branches":       {ID: "a", Created: time.Now()},
		"not set":          {ID: "a", Branches: paid.Branches},
		"printable":        {ID: "\n", Created: time.Now(), Branches: paid.Branches},
		"at most 32768":    {ID: "a", Created: time.Now(), Branches: map[string][]byte{"a": make([]byte, 1<<16)}},
		"subject has 0 by": payment(1, &covenantv1.Event{Type: "A"}),
	} {
		_, err := c.Execute(ctx, bad)
		isKind(t, err, client.ErrInvalid, text)
	}
	c.Close()
	_, err = c.Execute(ctx, payment(1))
	isKind(t, err, client.ErrNeverSent, "closed")
}

func TestAnotherKindOfServer(t *testing.T) {
	c := newClient(t, client.Config{Coordinator: "http://" + serveGRPC(t, grpc.NewServer())})
	_, err := c.GetSaga(t.Context(), "a")
	isKind(t, err, client.ErrWrongServer, "correct the address")
	_, err = c.Execute(t.Context(), payment(1, &covenantv1.Event{Type: "A", Subject: "a"}))
	isKind(t, err, client.ErrWrongServer, "older version")
}

func TestSQLAndALedgerAndEventsInOneTransaction(t *testing.T) {
	s, key := newShop(t), randomHex(16)
	paying := func(amount int64) func(context.Context) error {
		return func(ctx context.Context) error {
			return errors.Join(s.insert(ctx, 1, both...), Operation(ctx, "ledger-a", transfer("alice", "bob", amount)), Emit(ctx, "Paid", map[string]any{"<": amount}))
		}
	}
	isKind(t, s.run(key, paying(math.MaxInt32)), ErrAborted, "INSUFFICIENT_FUNDS")
	result := must(s.Run(t.Context(), key, paying(1)))
	equal(t, s.items(), "[1] [1]")
	equal(t, s.Client().Consume(t.Context(), &covenantv1.SubscribeRequest{Filter: &covenantv1.EventFilter{SubjectPrefix: key}}, func(_ context.Context, got *covenantv1.CommittedEvent) error {
		equal(t, []string{got.GetId(), got.GetEvent().GetContentType(), string(got.GetEvent().GetData())}, []string{result.TransactionID + "/1", "application/json", `{"<":1}`})
		return errOwn
	}), errOwn)
}

func TestAConsumerContinuesWhereItStopped(t *testing.T) {
	w := newTap(t, strings.TrimPrefix(env(t, "COVENANT_ENDPOINT"), "http://"))
	c, ctx, subject := newClient(t, client.Config{Coordinator: "http://" + w.address}), t.Context(), randomHex(16)
	publish := func(eventType string) {
		must(c.Execute(ctx, payment(1, &covenantv1.Event{Type: eventType, Subject: subject})))
	}
	request := &covenantv1.SubscribeRequest{Consumer: "go-" + subject, Filter: &covenantv1.EventFilter{SubjectPrefix: subject}}
	publish("First")
	subscription := must(c.Subscribe(ctx, request))
	defer subscription.Close()
	frame := must(subscription.Next())
	for len(frame.GetEvents()) == 0 {
		frame = must(subscription.Next())
	}
	succeed(t, subscription.Acknowledge(ctx, frame))

	events, ended := make(chan string, 16), make(chan error)
	go func() {
		ended <- c.Consume(ctx, request, func(_ context.Context, got *covenantv1.CommittedEvent) error {
			events <- got.GetEvent().GetType()
			return nil
		})
	}()
	publish("Second")
	equal(t, <-events, "Second")
	w.cutAll()
	publish("Third")
	// The cut may have come before the acknowledgement.
	eventually(t, "the next event arrives", func() bool { return <-events == "Third" })
	// The new reader stays, because the old one may subscribe again if its acknowledgement was refused.
	defer must(c.Subscribe(ctx, request)).Close()
	equal(t, reasonOf(<-ended), "CONSUMER_TAKEN_OVER")
}

func TestSagas(t *testing.T) {
	c, ctx, service := newClient(t, client.Config{Coordinator: env(t, "COVENANT_ENDPOINT")}), t.Context(), "go-"+randomHex(8)
	actions := must(covenantv1.NewActionServiceClient(dialGRPC(t, strings.TrimPrefix(env(t, "COVENANT_ENDPOINT"), "http://"))).ServeActions(ctx))
	succeed(t, actions.Send(&covenantv1.ServeActionsRequest{Hello: &covenantv1.ServiceHello{Name: service, Barrier: "b"}}))
	must(actions.Recv())
	paying := func(from, to string) *covenantv1.StepWork {
		return &covenantv1.StepWork{Branches: []*covenantv1.StepBranch{{Participant: "ledger-a", Operation: transfer(from, to, 1)}}}
	}
	definition := &covenantv1.SagaDefinition{Name: "ticket", Steps: []*covenantv1.SagaStep{
		{Name: "pay", Kind: covenantv1.StepKind_STEP_KIND_UNDOABLE, Forward: paying("alice", "bob"), Undo: paying("bob", "alice")},
		{Name: "book", Kind: covenantv1.StepKind_STEP_KIND_NO_UNDO, Forward: &covenantv1.StepWork{Action: &covenantv1.StepAction{Service: service}}},
	}}
	answerNext := func(outcome covenantv1.ActionOutcome) string {
		action := must(actions.Recv()).GetActions()[0]
		answer := &covenantv1.NumberedActionAnswer{Number: action.GetNumber(), Answer: &covenantv1.ActionAnswer{Outcome: outcome}}
		succeed(t, actions.Send(&covenantv1.ServeActionsRequest{Answers: []*covenantv1.NumberedActionAnswer{answer}}))
		return action.GetKey()
	}
	accepted := func() (id, key string) {
		id, created := randomHex(16), time.Now()
		equal(t, must(c.StartSaga(ctx, id, created, definition)).GetStartedUnixMs(), must(c.StartSaga(ctx, id, created, definition)).GetStartedUnixMs())
		key = answerNext(covenantv1.ActionOutcome_ACTION_OUTCOME_ACCEPTED)
		eventually(t, "the action is accepted", func() bool {
			return must(c.GetSaga(ctx, id)).GetSteps()[1].GetForward().GetState() == covenantv1.StepState_STEP_STATE_ACCEPTED
		})
		return id, key
	}

	id, key := accepted()
	brief, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
	defer cancel()
	_, err := c.WaitForSaga(brief, id)
	equal(t, err != nil, true)
	succeed(t, c.CompleteAction(ctx, key, &covenantv1.ActionAnswer{Outcome: covenantv1.ActionOutcome_ACTION_OUTCOME_DONE}))
	equal(t, must(c.WaitForSaga(ctx, id)).GetState(), covenantv1.SagaState_SAGA_STATE_COMPLETED)

	id, _ = accepted()
	must(c.CancelSaga(ctx, id, "changed my mind"))
	go func() {
		// The coordinator may ask the service to withdraw the action.
		if frame, err := actions.Recv(); err == nil {
			answer := &covenantv1.ActionAnswer{Outcome: covenantv1.ActionOutcome_ACTION_OUTCOME_CANCELLED}
			_ = careless(actions.Send(&covenantv1.ServeActionsRequest{Answers: []*covenantv1.NumberedActionAnswer{{Number: frame.GetActions()[0].GetNumber(), Answer: answer}}}))
		}
	}()
	waiting, cancel := context.WithTimeout(ctx, testTimeout)
	defer cancel()
	equal(t, must(c.WaitForSaga(waiting, id)).GetState(), covenantv1.SagaState_SAGA_STATE_COMPENSATED)
	_, err = c.GetSaga(ctx, "never started")
	equal(t, errors.As(err, new(*client.Refusal)), true)
}
