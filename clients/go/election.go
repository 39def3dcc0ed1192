package ticketing

import (
	"context"
	"errors"
	"time"
)

// A Leader does the work of an elected leader. It resigns by returning.
type Leader func(ctx context.Context, ticket *Ticket) error

// Campaign calls lead whenever this process is the leader for key. It ignores options.Wait. Followers can
// learn the leader's options.Label from [Client.Watch].
//
// The context passed to lead ends when the lock is lost or ctx ends, and lead must then return. Campaign
// releases the lock. It queues again after a loss, even one that only the release reveals, and otherwise
// returns the result of lead. It retries during an outage, and returns errors that a retry would not fix.
func (c *Client) Campaign(ctx context.Context, key string, options Options, lead Leader) error {
	options.Wait = MaxWait
	for {
		ticket, err := c.Acquire(ctx, key, options)
		switch {
		case err == nil:
			if lost, err := serveTerm(ctx, ticket, lead); !lost {
				return err
			}
		case errors.Is(err, ErrLocked), errors.Is(err, ErrBusy), errors.Is(err, ErrUnavailable),
			errors.Is(err, ErrIndeterminate), errors.Is(err, ErrInsufficientLease):
			c.transport.warn("campaign", err)
			sleep(ctx, time.Second)
		default:
			return err
		}
	}
}

func serveTerm(ctx context.Context, ticket *Ticket, lead Leader) (lost bool, _ error) {
	defer func() {
		// If the release is not confirmed, the lock expires with its lease.
		err := ticket.Release(context.WithoutCancel(ctx))
		lost = errors.Is(err, ErrLost) || errors.Is(ticket.Err(), ErrLost)
	}()
	term, cancel := context.WithCancel(ticket.Context())
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	return false, lead(term, ticket)
}
