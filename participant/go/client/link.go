package client

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"covenant.example/covenant.git/participant/go/internal/answerheader"
	"covenant.example/covenant.git/participant/go/internal/backoff"
)

const (
	// No further try starts this close to the end, because it would turn a clear refusal into an unknown outcome.
	answerMargin = 300 * time.Millisecond
	// takeOverPause is the longest pause between two tries while a standby may be taking over.
	takeOverPause = 50 * time.Millisecond
)

var errClosed = errors.New("the client is closed")

// A link keeps a connection to the coordinator, or to the owner of a cluster, and repeats calls.
//
// A failed try is of one of three kinds: it never left; Covenant refused it and ran nothing; or it may have run.
// After the third kind only an answer is definite.
type link struct {
	endpoint   string
	targets    []string
	files      *credentialFiles
	timeout    time.Duration
	isCluster  atomic.Bool
	hint       atomic.Pointer[string]
	connecting chan struct{}

	mu       sync.Mutex
	current  *connection
	isClosed bool
}

// parseTargets returns the HOST:PORT of each address.
func parseTargets(endpoint string) (targets []string, scheme string, err error) {
	for address := range strings.SplitSeq(strings.Trim(endpoint, ", "), ",") {
		parsed, err := url.Parse(strings.TrimSuffix(strings.TrimSpace(address), "/"))
		if err == nil {
			_, err = strconv.ParseUint(parsed.Port(), 10, 16)
		}
		if err != nil || parsed.Hostname() == "" || parsed.String() != parsed.Scheme+"://"+parsed.Host ||
			parsed.Scheme != "http" && parsed.Scheme != "https" || scheme != "" && parsed.Scheme != scheme {
			return nil, "", fmt.Errorf("%w: the coordinator is %.200q; give http://HOST:PORT or https://HOST:PORT, or several with one scheme and commas between them", ErrInvalid, withoutLogin(endpoint))
		}
		targets, scheme = append(targets, parsed.Host), parsed.Scheme
	}
	return targets, scheme, nil
}

// withoutLogin drops all that may be a part of a password, which a malformed address may have anywhere before its last @.
func withoutLogin(endpoint string) string {
	if _, rest, ok := strings.CutLast(endpoint, "@"); ok {
		endpoint = "***@" + rest
	}
	endpoint, _, _ = strings.Cut(endpoint, "?")
	return endpoint
}

// bounded gives a call without a deadline the client's timeout.
func (l *link) bounded(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, l.timeout)
}

func timeLeft(ctx context.Context) time.Duration {
	until, _ := ctx.Deadline()
	return time.Until(until)
}

// persist repeats send until there is an answer, a final refusal, or ctx ends. Its error is an *unanswered if a send may have run.
func (l *link) persist(ctx context.Context, send func(context.Context, *try) error) error {
	// The application's metadata, such as its own tokens, is meant for other servers.
	ctx, cancel := l.bounded(metadata.NewOutgoingContext(ctx, nil))
	defer cancel()
	margin, sends, mayHaveRun := min(answerMargin, timeLeft(ctx)/8), 0, false
	for attempt := 1; ; attempt++ {
		mayHaveLeft, err := l.tryOnce(ctx, send)
		if err == nil {
			return nil
		}
		refusal := refusalIn(err)
		if mayHaveLeft {
			sends++
			mayHaveRun = mayHaveRun || refusal == nil
		}
		isFinal := isWrongServer(err) || errors.Is(err, errClosed) ||
			refusal != nil && refusal.Code != codes.Unavailable && (!mayHaveRun || !refusal.IsTransient())
		pause := backoff.Pause(attempt)
		if l.isCluster.Load() && (refusal == nil || refusal.Code == codes.Unavailable) {
			pause = min(pause, takeOverPause/2+pause%(takeOverPause/2))
		}
		if !isFinal && pause+margin < timeLeft(ctx) && backoff.Sleep(ctx, pause) {
			continue
		}
		switch {
		case mayHaveRun:
			return &unanswered{l.endpoint, sends, err, ctx.Err()}
		case refusal != nil:
			return refusal
		case ctx.Err() != nil:
			err = fmt.Errorf("%w (%w)", err, ctx.Err())
		}
		return fmt.Errorf("%w: %s was not reached in %d tries: %w; start the server, or correct the address", ErrNeverSent, l.endpoint, attempt, err)
	}
}

func (l *link) tryOnce(ctx context.Context, send func(context.Context, *try) error) (mayHaveLeft bool, err error) {
	if ctx.Err() != nil {
		return false, context.Cause(ctx)
	}
	conn, err := l.connect(ctx)
	if err != nil {
		return false, err
	}
	defer conn.addCalls(-1)
	one := &try{conn: conn}
	if err = send(ctx, one); err == nil {
		return true, nil
	}
	if refusal := refusalIn(err); refusal != nil && refusal.Reason == "NOT_OWNER" {
		l.isCluster.Store(true)
		// The hint's scheme is dropped, so that it cannot lead from TLS to clear text.
		if named, _, err := parseTargets(refusal.Metadata["owner"]); err == nil {
			l.hint.Store(&named[0])
		}
	}
	if status.Code(err) == codes.Unavailable {
		conn.retire()
	}
	return one.mayHaveLeft.Load(), err
}

// connect returns an established connection, with the call counted.
func (l *link) connect(ctx context.Context) (*connection, error) {
	if conn, err := l.established(); conn != nil || err != nil {
		return conn, err
	}
	select {
	case l.connecting <- struct{}{}:
		defer func() { <-l.connecting }()
	case <-ctx.Done():
		return nil, errors.New("no connection was made in time")
	}
	if conn, err := l.established(); conn != nil || err != nil {
		return conn, err
	}
	found := l.find(ctx)
	if found.err != nil {
		return nil, found.err
	}
	found.conn.addCalls(1)
	l.replace(found.conn, false)
	return found.conn, nil
}

func (l *link) established() (*connection, error) {
	files := l.files.current()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isClosed {
		return nil, errClosed
	}
	// Changed files need a new handshake, because the server may no longer be trusted.
	if conn := l.current; conn != nil && conn.files == files && conn.channel.GetState() == connectivity.Ready && conn.enter() {
		return conn, nil
	}
	return nil, nil
}

func (l *link) replace(conn *connection, closes bool) {
	l.mu.Lock()
	old := l.current
	l.current, l.isClosed = conn, l.isClosed || closes
	isClosed := l.isClosed
	l.mu.Unlock()
	if old != nil {
		old.retire()
	}
	if conn != nil && isClosed {
		conn.retire()
	} else if conn != nil {
		go l.watch(conn)
	}
}

func (l *link) invoke(ctx context.Context, method string, request, answer any, pairs ...string) error {
	return l.persist(ctx, func(ctx context.Context, one *try) error {
		if len(pairs) > 0 {
			ctx = metadata.AppendToOutgoingContext(ctx, pairs...)
		}
		return one.conn.channel.Invoke(ctx, method, request, answer, grpc.PerRPCCredentials(one), answerheader.Option(ctx))
	})
}

// ask makes a call that changes nothing.
func (l *link) ask(ctx context.Context, method string, request, answer any) error {
	return l.asked(l.invoke(ctx, method, request, answer))
}

// asked lets the last try speak for a call whose earlier tries do not matter.
func (l *link) asked(err error) error {
	if open, ok := errors.AsType[*unanswered](err); ok {
		if refusal := refusalIn(open.last); refusal != nil {
			return refusal
		}
		if isWrongServer(open.last) {
			return fmt.Errorf("%w: %s is another kind of server or an older version; correct the address, or upgrade the server", ErrWrongServer, l.endpoint)
		}
	}
	return err
}

// order makes a call that changes something and is safe to repeat.
func (l *link) order(ctx context.Context, method string, request, answer any) error {
	err := l.invoke(ctx, method, request, answer)
	if open, ok := errors.AsType[*unanswered](err); ok && open.sends == 1 && isWrongServer(open.last) {
		return l.asked(err)
	}
	return err
}

// tell makes a call that may be lost. It is tried once, and its failure changes nothing for other calls.
func (l *link) tell(ctx context.Context, method string, request, answer any, header metadata.MD) error {
	ctx, cancel := l.bounded(metadata.NewOutgoingContext(ctx, header))
	defer cancel()
	conn, err := l.connect(ctx)
	if err != nil {
		return err
	}
	defer conn.addCalls(-1)
	return conn.channel.Invoke(ctx, method, request, answer, grpc.PerRPCCredentials(&try{conn: conn}))
}
