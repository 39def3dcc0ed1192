// Package ticketing is a client for Ticketing, a lock service with leases and fencing tokens.
//
// [Client.WithLock] runs a function under a lock, and renews the lease meanwhile. A lock can still be lost, so
// stop when the function's context ends, and pass [Ticket.Token] to the resource that the lock protects.
package ticketing

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"
)

// warningTimeout is how long Close waits for the logger to take its own warnings.
const warningTimeout = 500 * time.Millisecond

// A Client is safe for concurrent use. It connects on demand.
type Client struct {
	transport *transport
	poll      time.Duration
	open      context.Context // ends at Close
	close     context.CancelFunc
	tickets   ticketSet
	calls     taskSet  // acquires and scoped calls
	settling  taskSet  // cancels and releases, which can outlive their callers
	stopping  sync.Map // has the tickets that have ended before their work, until Close reports them
}

// New checks the configuration and returns a client. Its errors match [ErrInvalid].
func New(config Config) (*Client, error) {
	if config.Poll < 0 || config.Poll > 20*time.Second {
		return nil, invalid("the poll must be from 1 to 20 s, not %v", config.Poll)
	}
	transport, err := newTransport(config)
	if err != nil {
		return nil, err
	}
	c := &Client{transport: transport, poll: roundUp(cmp.Or(config.Poll, 10*time.Second))}
	c.tickets.tickets = map[*Ticket]struct{}{}
	c.open, c.close = context.WithCancel(context.Background())
	return c, nil
}

// Close ends pending acquires and watches. Tickets are lost but not released, because their work may still be
// running. Close waits up to 5 s for the work of scoped calls, jobs and leaders to return, and then for cancels
// and releases that are in flight. If that work itself calls Close, the call takes the full 5 s.
//
// Work that takes longer is logged. Although its ticket shows [ErrClosed], its lock renews until the work returns,
// and is then released. Close always returns nil.
func (c *Client) Close() error {
	c.close()
	c.tickets.wakeAll()
	limit := newLimit(settleTimeout, nil)
	limit.await(c.calls.running())
	limit.await(c.transport.logging.running())
	settling := c.settling.running()
	// A program often exits right after Close, which would lose the warnings.
	newLimit(warningTimeout, nil).await(c.warnOfRunningWork())
	await(context.Background(), settling)
	// The remaining holds keep their connections, because a server at its limit refuses new ones.
	c.tickets.whenEmpty(c.transport.close)
	return nil
}

// warnOfRunningWork logs each work that is still running, once however often the client is closed.
func (c *Client) warnOfRunningWork() (warnings []task) {
	const message = "work is still running after Close; its lock, unless lost, renews until the work returns"
	for ticket := range c.stopping.Range {
		if key, isUnreported := c.stopping.LoadAndDelete(ticket); isUnreported {
			warnings = append(warnings, c.transport.log(slog.LevelWarn, message, "key", key))
		}
	}
	return warnings
}

var errLostAtClose = fmt.Errorf("%w: %w", ErrLost, ErrClosed)

// limit returns a limit that is also reached when the client closes.
func (c *Client) limit(timeout time.Duration) *limit { return newLimit(timeout, c.open.Done()) }

// untilClose returns a context that also ends when the client closes.
func (c *Client) untilClose(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(c.open, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// interruption returns the reason to stop an operation, if there is one.
func (c *Client) interruption(ctx context.Context) error {
	if ctx.Err() == nil && c.open.Err() != nil {
		return ErrClosed
	}
	return ctx.Err()
}

// settle sends a release or cancel, which no context may interrupt.
func (c *Client) settle(operation string, body *fields, isComplete func(*reply) bool) (*reply, bool, error) {
	limit := newLimit(settleTimeout, nil)
	build := fixed(message{fields: body, timeout: responseTimeout, lane: c.transport.releases})
	r, inDoubt, err := c.transport.call(context.Background(), limit, request{operation, build, isComplete, unlessBusy})
	if err == nil && r.Code != "" {
		err = r.err()
	}
	return r, inDoubt, err
}
