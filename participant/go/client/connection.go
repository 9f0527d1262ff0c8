package client

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"
)

const (
	keepAliveInterval = 10 * time.Second // gRPC for Go allows no less.
	keepAliveTimeout  = 5 * time.Second
	maxResponseBytes  = 32 << 20
)

// A role is what a server says about itself.
type role int

const (
	untold role = iota
	standby
	owner
)

// A connection leads to one server. It closes when it is retired and its last call has ended.
type connection struct {
	channel *grpc.ClientConn
	files   *trust

	mu        sync.Mutex
	calls     int
	isRetired bool
}

// dial connects to the server called name at address, and asks for its role.
func dial(ctx context.Context, name, address string, files *trust) (c *connection, said role, err error) {
	security, shake := insecure.NewCredentials(), &handshake{}
	if files != nil {
		shake = newHandshake(files)
		security = shake
	}
	var wasDialled atomic.Bool
	channel, err := grpc.NewClient("passthrough:///coordinator",
		grpc.WithAuthority(name),
		grpc.WithTransportCredentials(security),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			// Behind a balancer, gRPC would reconnect to a member that nobody has asked for its role.
			if wasDialled.Swap(true) {
				return nil, errors.New("the server closed the connection")
			}
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		}),
		// Only the link may repeat a call, because it must know of every send.
		grpc.WithDisableRetry(),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: keepAliveInterval, Timeout: keepAliveTimeout}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxResponseBytes)))
	if err != nil {
		return nil, untold, err
	}
	c = &connection{channel: channel, files: files}
	if said, err = c.probe(ctx); err != nil {
		c.retire()
		if refusal := shake.refusal.Load(); refusal != nil {
			err = refusal
		}
		return nil, untold, err
	}
	return c, said, nil
}

// probe fails only if the server does not answer.
func (c *connection) probe(ctx context.Context) (role, error) {
	answer, err := grpc_health_v1.NewHealthClient(c.channel).Check(ctx, &grpc_health_v1.HealthCheckRequest{Service: "owner"})
	switch status.Code(err) {
	case codes.OK:
		if answer.GetStatus() == grpc_health_v1.HealthCheckResponse_SERVING {
			return owner, nil
		}
		return standby, nil
	case codes.NotFound, codes.Unimplemented:
		// The server knows nothing of clusters.
		return owner, nil
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled:
		if refusalIn(err) == nil {
			return untold, err
		}
	}
	return untold, nil
}

// enter counts a call, unless the connection is retired.
func (c *connection) enter() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.isRetired {
		c.calls++
	}
	return !c.isRetired
}

func (c *connection) addCalls(count int) {
	c.mu.Lock()
	c.calls += count
	isLast := c.isRetired && c.calls == 0
	c.mu.Unlock()
	if isLast {
		c.cut()
	}
}

func (c *connection) retire() {
	c.mu.Lock()
	c.isRetired = true
	c.mu.Unlock()
	c.addCalls(0)
}

// cut ends the calls that are under way too.
func (c *connection) cut() {
	_ = c.channel.Close() // It fails only if the channel is closed already.
}

// A try is one send of a call. gRPC asks it for the token just before it writes the request, so a try that was never
// asked has surely not left. No status code says that.
type try struct {
	conn        *connection
	mayHaveLeft atomic.Bool
}

func (t *try) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	t.mayHaveLeft.Store(true)
	if files := t.conn.files; files != nil && files.token != "" {
		return map[string]string{"authorization": "Bearer " + files.token}, nil
	}
	return nil, nil
}

func (t *try) RequireTransportSecurity() bool { return t.conn.files != nil }
