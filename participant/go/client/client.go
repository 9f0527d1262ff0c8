// Package client calls a Covenant coordinator: it runs transactions of participants, starts and follows sagas, and reads events.
// For transactions over your own databases, use the package covenant.
//
// Each call is repeated until it has an answer or its context ends. Cancelling a call undoes nothing.
package client

import (
	"cmp"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"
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
