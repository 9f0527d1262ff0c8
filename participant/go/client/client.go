// Package client calls a Covenant coordinator: it runs transactions of participants, starts and follows sagas, and reads events.
// For transactions over your own databases, use the package covenant.
//
// Each call is repeated until it has an answer or its context ends. Cancelling a call undoes nothing.
package client

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/metadata"

	"covenant.example/covenant.git/participant/go/covenantv1"
	"covenant.example/covenant.git/participant/go/internal/bounds"
)

// DefaultTimeout is the default of [Config.Timeout].
const DefaultTimeout = 10 * time.Second

// Config says how to reach a coordinator.
type Config struct {
	// Coordinator is http://HOST:PORT or https://HOST:PORT. For a cluster, give its addresses with commas between them,
	// or a name that resolves to all of them.
	Coordinator string
	// Credentials are used with https. They default to the environment.
	Credentials Credentials
	// Timeout bounds a call whose context has no deadline.
	Timeout time.Duration
	// Logger defaults to [slog.Default].
	Logger *slog.Logger
}

// A Client calls one coordinator, or the owner of one cluster. Goroutines may share it.
type Client struct {
	link    *link
	hasFeed atomic.Bool
}

// New checks the address and reads the credentials. Nothing is sent before the first call.
func New(config Config) (*Client, error) {
	targets, scheme, err := parseTargets(config.Coordinator)
	if err != nil {
		return nil, err
	}
	if config.Timeout < 0 {
		return nil, fmt.Errorf("%w: the timeout is %v; give a positive one, or 0 for %v", ErrInvalid, config.Timeout, DefaultTimeout)
	}
	l := &link{endpoint: config.Coordinator, targets: targets, timeout: cmp.Or(config.Timeout, DefaultTimeout), connecting: make(chan struct{}, 1)}
	l.isCluster.Store(len(targets) > 1)
	if scheme == "https" {
		if l.files, err = config.Credentials.open(cmp.Or(config.Logger, slog.Default())); err != nil {
			return nil, err
		}
	}
	return &Client{link: l}, nil
}

// Close closes the connection once its calls have ended. Later calls fail with [ErrNeverSent].
func (c *Client) Close() {
	c.link.replace(nil, true)
}

// GetDatabase returns what a library needs to prepare branches in a database.
func (c *Client) GetDatabase(ctx context.Context, name string) (*covenantv1.GetDatabaseResponse, error) {
	if err := bounds.ID("the database's name", name); err != nil {
		return nil, invalid(err)
	}
	answer := &covenantv1.GetDatabaseResponse{}
	request := &covenantv1.GetDatabaseRequest{Database: name}
	if err := c.link.ask(ctx, covenantv1.DatabaseService_GetDatabase_FullMethodName, request, answer); err != nil {
		return nil, err
	}
	return answer, nil
}

// GetDeadlock returns the recent deadlock whose victim a transaction was, or nil if the coordinator knows of none.
func (c *Client) GetDeadlock(ctx context.Context, transactionID string) (*covenantv1.Deadlock, error) {
	if err := bounds.ID("the transaction's id", transactionID); err != nil {
		return nil, invalid(err)
	}
	answer := &covenantv1.GetDeadlockResponse{}
	request := &covenantv1.GetDeadlockRequest{TransactionId: transactionID}
	if err := c.link.ask(ctx, covenantv1.LockService_GetDeadlock_FullMethodName, request, answer); err != nil {
		return nil, err
	}
	return answer.GetDeadlock(), nil
}

// ReleaseBranches asks the agents to roll back branches that no commit will name. Only the holder of their receipts may call it.
func (c *Client) ReleaseBranches(ctx context.Context, request *covenantv1.ReleaseBranchesRequest) error {
	return c.link.order(ctx, covenantv1.DatabaseService_ReleaseBranches_FullMethodName, request, &covenantv1.ReleaseBranchesResponse{})
}

// AbandonTransaction says that a transaction has ended without Execute, so that the branches of lost receipts are rolled back.
// Only its root may call it, and never after an Execute that may have run.
func (c *Client) AbandonTransaction(ctx context.Context, id string) error {
	request := &covenantv1.AbandonTransactionRequest{TransactionId: id}
	return c.link.order(ctx, covenantv1.DatabaseService_AbandonTransaction_FullMethodName, request, &covenantv1.AbandonTransactionResponse{})
}

// ReportFailure says that a database has failed a transaction for a cause that is not the transaction's own. It tries only once.
// The coordinator also learns the program's name, without its path or arguments.
func (c *Client) ReportFailure(ctx context.Context, database, code string) error {
	request := &covenantv1.ReportFailureRequest{Database: database, Code: code}
	return c.link.tell(ctx, covenantv1.FailureService_ReportFailure_FullMethodName, request, &covenantv1.ReportFailureResponse{}, programHeader(os.Args))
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
