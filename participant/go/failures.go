package covenant

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"covenant.example/covenant.git/participant/go/internal/wire"
)

const (
	// reportPause is the least time between two reports about one database.
	reportPause   = time.Second
	reportTimeout = time.Second
)

// myTroubles are the errors of a server that is read-only, or lacks a resource.
var myTroubles = []uint16{1021, 1026, 1030, 1114, 1290, 1792, 1836}

// myRefusedLogins say that access is denied, the host is not allowed, the password has expired, or the account is locked.
var myRefusedLogins = []uint16{1044, 1045, 1130, 1698, 1820, 1862, 3118, 4151}

// noConnectionCode is what to report about the error of a pool that gave no connection.
func noConnectionCode(err error) string {
	if state := sqlState(err); state == "28000" || state == "28P01" || slices.Contains(myRefusedLogins, errorNumber(err)) {
		return "LOGIN_REFUSED"
	}
	return "DATABASE_UNREACHABLE"
}

// troubleIn returns the error's code if the server is read-only, lacks a resource or has a system error. Otherwise it is empty.
func troubleIn(err error) string {
	if state := sqlState(err); state == "25006" || strings.HasPrefix(state, "53") || strings.HasPrefix(state, "58") {
		return state
	}
	if number := errorNumber(err); slices.Contains(myTroubles, number) {
		return strconv.Itoa(int(number))
	}
	return ""
}

// failureCode returns the code to report to the coordinator. It is empty if the failure says nothing about the database's health.
func (t *transaction) failureCode(err *Error) string {
	switch err.Code {
	case "WRONG_DATABASE":
		return err.Code
	case "NOT_ALLOWED", "PREPARE_DISABLED", "TOO_MANY_PREPARED":
		return "SETUP"
	}
	if trouble := troubleIn(err); trouble != "" {
		return trouble
	}
	// A driver gives up its connection when a context ends.
	isInterrupted := t.interruption(nil) != nil || errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
	if !isInterrupted && (err.Reason() == "DATABASE_UNREACHABLE" || err.Code == "CONNECTION_LOST") {
		return "DATABASE_UNREACHABLE"
	}
	return ""
}

// report tells the coordinator, in the background, of a failure that the database's agent may not see. It ignores an empty code.
func (b *branch) report(code string) {
	c := b.transaction.covenant
	if code == "" || b.transaction.isTest {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.reported[b.name]) < reportPause {
		return
	}
	c.reported[b.name] = time.Now()
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), reportTimeout)
		defer cancel()
		_ = wire.CallsOf(c.client).ReportFailure(ctx, b.name, code) // The application has the error, and the next one is reported again.
	}()
}
