package ticketing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"
)

// A Ticket is a held lock, which renews its lease. It is safe for concurrent use.
//
// Release even a lost ticket: after [Client.Close] the ticket is lost, but its lock renews until it is released.
type Ticket struct {
	client *Client
	keys   []string
	// The request id authorizes renewal. Behind a pointer, it is not shown when a ticket is printed.
	id    *string
	token uint64
	slot  int
	lease time.Duration
	ctx   context.Context

	mutex                          sync.Mutex
	cancel                         context.CancelCauseFunc
	validUntil, holdUntil, renewAt time.Duration
	timer                          *time.Timer
	cancelRenewal                  context.CancelFunc // nil before the first renewal
	// The hold ends with the ticket, unless a close of the client ends the ticket first.
	hasHoldEnded bool

	// These are for the work of a scoped call.
	grace       time.Duration // 0 once the work has been signalled or has ended
	budgetUntil time.Duration
	cancelWork  context.CancelCauseFunc
	graceErr    error // set if the grace has signalled the work

	released      task // nil until the release starts
	releaseErr    error
	wasLostInTime bool // The release got "not held" within the validity.
}

const never = time.Duration(math.MaxInt64)

func newTicket(c *Client, keys []string, id string, options Options, grant *reply) *Ticket {
	return &Ticket{
		client:     c,
		keys:       keys,
		id:         &id,
		token:      *grant.Token,
		slot:       grant.Slot,
		lease:      options.Lease,
		grace:      options.Grace,
		validUntil: grant.validUntil(),
		holdUntil:  never,
	}
}

// Token returns the fencing token. Pass it to the protected resource with every write.
func (t *Ticket) Token() uint64 { return t.token }

// Slot returns a number below the limit that no other holder of the key has. It is 0 for an exclusive lock.
func (t *Ticket) Slot() int { return t.slot }

// Context returns a context that ends when the ticket is lost or released. It has the values of the context
// passed to Acquire, and its [context.Cause] is [Ticket.Err]. It does not end at [Options.Grace], so a rollback
// can use it, but [Client.Close] ends it.
func (t *Ticket) Context() context.Context { return t.ctx }

// Remaining returns how long the lock stays held without another renewal, or 0 once the ticket has ended.
func (t *Ticket) Remaining() time.Duration {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	left := t.checkValidity(t.client.transport.now())
	if t.ctx.Err() != nil {
		return 0
	}
	return left
}

// Err returns nil while the lock is held, and then [ErrReleased] or an error that matches [ErrLost].
func (t *Ticket) Err() error {
	t.Remaining()
	return context.Cause(t.ctx)
}

// String describes the ticket by its first key and its token.
func (t *Ticket) String() string { return fmt.Sprintf("%s (token %d)", t.keys[0], t.token) }

// Release stops renewal and frees the lock, within 5 s, also after [Client.Close]. Its error matches [ErrLost] if
// the ticket was already lost, [ErrNotHeld] if the server said so, and [ErrIndeterminate] if no node confirmed the
// release. Later calls return the same result.
//
// If ctx ends first, the error matches ctx.Err(), and the release continues in the background. The end of
// [Ticket.Context] does not count, so ctx may be that context or derive from it.
func (t *Ticket) Release(ctx context.Context) error {
	released := t.startRelease(ctx.Done() != nil)
	await(ctx, []task{released})
	if errors.Is(context.Cause(ctx), context.Cause(t.ctx)) {
		<-released
	}
	select {
	case <-released:
		return t.withLoss(t.releaseErr)
	default:
		return t.withLoss(ctx.Err())
	}
}

// startRelease ends the ticket and releases it, unless that has begun. A caller that would wait for the result
// in any case saves a goroutine.
func (t *Ticket) startRelease(inBackground bool) task {
	t.mutex.Lock()
	if t.released != nil {
		defer t.mutex.Unlock()
		return t.released
	}
	t.checkValidity(t.client.transport.now())
	t.end(ErrReleased)
	t.released = t.client.settling.add(t.keys)
	t.mutex.Unlock()
	if inBackground {
		go t.release()
	} else {
		t.release()
	}
	return t.released
}

func (t *Ticket) release() {
	defer t.client.settling.remove(t.keys, t.released)
	r, inDoubt, err := t.client.settle("release", t.fields(), (*reply).isRelease)
	if err != nil {
		t.releaseErr = failure(ErrIndeterminate, err)
	} else if !*r.Released && (!inDoubt || t.knownLoss() != nil) {
		t.releaseErr = ErrNotHeld
		// The hold has ended, so validUntil no longer changes.
		t.wasLostInTime = t.client.transport.now() < t.validUntil
	}
}

// end stops the renewal and ends the ticket, unless that has happened. The caller holds the mutex.
func (t *Ticket) end(cause error) {
	if t.hasHoldEnded {
		return
	}
	t.hasHoldEnded = true
	if t.ctx.Err() != nil && errors.Is(cause, ErrLost) {
		// The ticket keeps showing the close, so nothing else reveals this loss.
		t.client.transport.warn("the closed client has lost its lock on "+nameKeys(t.keys), cause)
	}
	t.invalidate(cause)
	if t.cancelRenewal != nil {
		t.cancelRenewal()
	}
	if t.timer != nil {
		t.timer.Stop()
	}
	t.client.tickets.remove(t)
}

// invalidate ends the ticket and its work's context, but not the renewal. The first cause stays. The caller holds
// the mutex.
func (t *Ticket) invalidate(cause error) {
	if t.ctx.Err() != nil {
		return
	}
	t.grace = 0
	t.cancel(cause)
	if t.cancelWork != nil {
		t.cancelWork(cause)
	}
}

// lose is end for a caller without the mutex.
func (t *Ticket) lose(cause error) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.end(cause)
}

// knownLoss returns the loss that ended the ticket before its release, if any.
func (t *Ticket) knownLoss() error {
	if cause := context.Cause(t.ctx); errors.Is(cause, ErrLost) {
		return cause
	}
	return nil
}

// withLoss adds a known loss to the result of a release.
func (t *Ticket) withLoss(err error) error {
	loss := t.knownLoss()
	if loss == nil || err == nil || errors.Is(err, loss) {
		return cmp.Or(err, loss)
	}
	return fmt.Errorf("%w; release: %w", loss, err)
}

// fields identifies the hold.
func (t *Ticket) fields() *fields { return &fields{Key: t.keys[0], Token: &t.token} }
