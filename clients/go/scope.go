package ticketing

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// WithLock acquires a lock like [Client.Acquire], calls work, and releases the lock once work has returned or
// panicked, even if ctx has ended.
//
// The context passed to work ends when the lock is lost, the client closes or ctx ends, and work must then
// return. It also ends before the release, which stops goroutines that work left behind.
//
// If the hold ended before work did, the error matches [ErrLost] and wraps the error from work, unless that
// is a cancellation caused by the loss. Otherwise WithLock returns the result of work. If no node confirms
// the release, the lock expires with its lease.
func (c *Client) WithLock(
	ctx context.Context, key string, options Options, work func(context.Context, *Ticket) error,
) error {
	return c.WithLockAll(ctx, []string{key}, options, work)
}

// WithLockAll is like [Client.WithLock] for up to 16 keys, which are granted together or not at all.
func (c *Client) WithLockAll(
	ctx context.Context, keys []string, options Options, work func(context.Context, *Ticket) error,
) (err error) {
	if work == nil {
		return invalid("the work must not be nil")
	}
	keys = slices.Clone(keys)
	defer c.calls.remove(keys, c.calls.add(keys))
	ticket, err := c.AcquireAll(ctx, keys, options)
	if err != nil {
		return err
	}
	defer func() {
		switch loss := ticket.finish(); {
		case loss == nil || errors.Is(err, loss):
		case err == nil:
			err = loss
		case errors.Is(err, context.Canceled) && ctx.Err() == nil:
			// A caller that ignores its own cancellation must not overlook the loss.
			err = failure(loss, err)
		default:
			err = fmt.Errorf("%w; the work failed: %w", loss, err)
		}
	}()
	return work(ticket.bind(ctx), ticket)
}

// A Leader does the work of an elected leader. It resigns by returning.
type Leader func(ctx context.Context, ticket *Ticket) error

// Campaign calls lead whenever this process is the leader for key. It ignores options.Wait. Followers can
// learn the leader's options.Label from [Client.Watch].
//
// Each term is a call of [Client.WithLock]. Campaign logs a loss and queues again, and otherwise returns the
// result of lead. It retries during an outage, and returns errors that a retry would not fix.
func (c *Client) Campaign(ctx context.Context, key string, options Options, lead Leader) error {
	if lead == nil {
		return invalid("the leader function must not be nil")
	}
	options.Wait = WaitForever
	open, stop := c.untilClose(ctx)
	defer stop()
	for {
		var term *Ticket
		err := c.WithLock(ctx, key, options, func(ctx context.Context, ticket *Ticket) error {
			term = ticket
			return lead(ctx, ticket)
		})
		if term != nil && term.finish() == nil || term == nil && !isTransient(err) {
			return err
		}
		if interruption := c.interruption(ctx); interruption != nil {
			return interruption
		}
		c.transport.warn("campaign", err)
		if term == nil {
			sleep(open, time.Second)
		}
	}
}

func isTransient(err error) bool {
	transient := []error{ErrLocked, ErrBusy, ErrUnavailable, ErrIndeterminate, ErrInsufficientLease}
	return slices.ContainsFunc(transient, func(kind error) bool { return errors.Is(err, kind) })
}
