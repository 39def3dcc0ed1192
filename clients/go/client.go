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
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	warningTimeout = 500 * time.Millisecond // how long Close waits for the logger to take its own warning
	maxNamedKeys   = 3                      // in a warning
)

// A Client is safe for concurrent use. It connects on demand.
type Client struct {
	transport *transport
	poll      time.Duration
	open      context.Context // ends at Close
	close     context.CancelFunc
	tickets   ticketSet
	calls     taskSet // acquires and scoped calls
	settling  taskSet // cancels and releases, which can outlive their callers

	closeWarning func() []task // calls warnOfHeldKeys once, however often the client is closed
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
	c.closeWarning = sync.OnceValue(c.warnOfHeldKeys)
	return c, nil
}

// Close ends pending acquires and watches, and every ticket, which then shows [ErrClosed]. It waits up to 5 s for
// the work of scoped calls, jobs and leaders to return, and then for cancels and releases that are in flight. If
// that work itself calls Close, the call takes the full 5 s.
//
// Close releases no lock. Each one renews until it is released, and one warning names the keys that are still held.
// Close always returns nil.
func (c *Client) Close() error {
	c.close()
	c.tickets.wakeAll()
	limit := newLimit(settleTimeout, nil)
	limit.await(c.calls.running())
	limit.await(c.transport.logging.running())
	await(context.Background(), c.settling.running())
	// A program often exits right after Close, which would lose the warning.
	newLimit(warningTimeout, nil).await(c.closeWarning())
	// The remaining holds keep their connections, because a server at its limit refuses new ones.
	c.tickets.whenEmpty(c.transport.close)
	return nil
}

// warnOfHeldKeys starts to log the keys that the client still holds, if there are any.
func (c *Client) warnOfHeldKeys() []task {
	var keys []string
	for _, t := range c.tickets.all() {
		keys = append(keys, t.keys...)
	}
	if len(keys) == 0 {
		return nil
	}
	message := "the client has closed, but still holds " + nameKeys(keys) +
		"; each lock renews until it is released, so release even a lost ticket"
	return []task{c.transport.log(slog.LevelWarn, message)}
}

// nameKeys quotes the first few of the distinct keys, and counts the rest.
func nameKeys(keys []string) string {
	keys = slices.Sorted(slices.Values(keys))
	keys = slices.Compact(keys)
	var names []string
	for _, key := range keys[:min(len(keys), maxNamedKeys)] {
		names = append(names, strconv.Quote(key))
	}
	text := strings.Join(names, ", ")
	if rest := len(keys) - len(names); rest > 0 {
		return fmt.Sprintf("%s and %d more", text, rest)
	}
	return text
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
