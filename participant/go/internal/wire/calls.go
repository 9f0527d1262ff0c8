package wire

import "context"

// Calls are the calls of a client that only the library makes.
type Calls interface {
	// GetDatabase returns what a library needs to prepare branches in a database.
	GetDatabase(ctx context.Context, name string) (*GetDatabaseResponse, error)
	// GetDeadlock returns the recent deadlock whose victim a transaction was, or nil if the coordinator knows of none.
	GetDeadlock(ctx context.Context, transactionID string) (*Deadlock, error)
	// ReleaseBranches asks the agents to roll back branches that no commit will name. Only the holder of their receipts may call it.
	ReleaseBranches(ctx context.Context, request *ReleaseBranchesRequest) error
	// AbandonTransaction says that a transaction has ended without Execute, so that the branches of lost receipts are rolled back.
	// Only its root may call it, and never after an Execute that may have run.
	AbandonTransaction(ctx context.Context, id string) error
	// ReportFailure says that a database has failed a transaction for a cause that is not the transaction's own. It tries only once.
	// The coordinator also learns the program's name, without its path or arguments.
	ReportFailure(ctx context.Context, database, code string) error
}

// CallsOf takes a *client.Client. The package client sets it, so that its users do not see these calls.
var CallsOf func(client any) Calls
