package client

import (
	"context"
	"os"
	"path/filepath"
	"strings"

	"google.golang.org/grpc/metadata"

	"covenant.example/covenant.git/participant/go/internal/bounds"
	"covenant.example/covenant.git/participant/go/internal/wire"
)

// databaseCalls implements [wire.Calls].
type databaseCalls struct{ link *link }

func init() {
	wire.CallsOf = func(c any) wire.Calls { return databaseCalls{c.(*Client).link} }
}

func (c databaseCalls) GetDatabase(ctx context.Context, name string) (*wire.GetDatabaseResponse, error) {
	if err := bounds.ID("the database's name", name); err != nil {
		return nil, invalid(err)
	}
	answer := &wire.GetDatabaseResponse{}
	request := &wire.GetDatabaseRequest{Database: name}
	if err := c.link.ask(ctx, wire.DatabaseService_GetDatabase_FullMethodName, request, answer); err != nil {
		return nil, err
	}
	return answer, nil
}

func (c databaseCalls) GetDeadlock(ctx context.Context, transactionID string) (*wire.Deadlock, error) {
	if err := bounds.ID("the transaction's id", transactionID); err != nil {
		return nil, invalid(err)
	}
	answer := &wire.GetDeadlockResponse{}
	request := &wire.GetDeadlockRequest{TransactionId: transactionID}
	if err := c.link.ask(ctx, wire.LockService_GetDeadlock_FullMethodName, request, answer); err != nil {
		return nil, err
	}
	return answer.GetDeadlock(), nil
}

func (c databaseCalls) ReleaseBranches(ctx context.Context, request *wire.ReleaseBranchesRequest) error {
	return c.link.order(ctx, wire.DatabaseService_ReleaseBranches_FullMethodName, request, &wire.ReleaseBranchesResponse{})
}

func (c databaseCalls) AbandonTransaction(ctx context.Context, id string) error {
	request := &wire.AbandonTransactionRequest{TransactionId: id}
	return c.link.order(ctx, wire.DatabaseService_AbandonTransaction_FullMethodName, request, &wire.AbandonTransactionResponse{})
}

func (c databaseCalls) ReportFailure(ctx context.Context, database, code string) error {
	request := &wire.ReportFailureRequest{Database: database, Code: code}
	return c.link.tell(ctx, wire.FailureService_ReportFailure_FullMethodName, request, &wire.ReportFailureResponse{}, programHeader(os.Args))
}

// programHeader names the program, with only characters that a header may have. Its arguments may have a secret.
func programHeader(args []string) metadata.MD {
	if len(args) == 0 || args[0] == "" {
		return nil
	}
	return metadata.Pairs("covenant-program", strings.Map(func(r rune) rune {
		if r < '!' || r > '~' {
			return '_'
		}
		return r
	}, filepath.Base(args[0])))
}
