package ticketing

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"
)

// A Ticket is a held lock. It renews its lease until it is released or lost, and is safe for concurrent use.
type Ticket struct {
	client *Client
	key    string
	// The request id authorizes renewal. Behind a pointer, it is not shown when a ticket is printed.
	id    *string
	token uint64
	slot  int
	lease time.Duration
	ctx   context.Context
	end   context.CancelCauseFunc

	mutex                          sync.Mutex
	validUntil, holdUntil, renewAt time.Duration
	timer                          *time.Timer

	releaseOnce sync.Once
	released    chan struct{}
	releaseErr  error
}

const never = time.Duration(math.MaxInt64)

func newTicket(c *Client, key, id string, lease time.Duration, grant *reply) *Ticket {
	return &Ticket{
		client: c, key: key, id: &id, token: *grant.Token, slot: grant.Slot, lease: lease,
		validUntil: grant.validUntil(), holdUntil: never, released: make(chan struct{}),
	}
}

// Token returns the fencing token. Pass it to the protected resource with every write.
func (t *Ticket) Token() uint64 { return t.token }

// Slot returns a number below the limit that no other holder of the key has. It is 0 for an exclusive lock.
func (t *Ticket) Slot() int { return t.slot }

// Context returns a context that ends when the ticket is lost or released. It has the values of the context
// passed to Acquire, and its [context.Cause] is [Ticket.Err].
func (t *Ticket) Context() context.Context { return t.ctx }

// Remaining returns how long the lock stays held without another renewal, or 0 once the ticket has ended.
func (t *Ticket) Remaining() time.Duration {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return t.checkValidity()
}

// Err returns nil while the lock is held, and then [ErrReleased] or an error that matches [ErrLost].
func (t *Ticket) Err() error {
	t.Remaining()
	return context.Cause(t.ctx)
}

// String describes the ticket by its first key and its token.
func (t *Ticket) String() string { return fmt.Sprintf("%s (token %d)", t.key, t.token) }

// Release stops renewal and frees the lock, within 5 s. It returns [ErrNotHeld] if the hold had already
// ended, and [ErrIndeterminate] if no node confirmed the release. Later calls return the same result.
//
// If ctx ends first, Release returns ctx.Err() and continues in the background. The end of
// [Ticket.Context] does not count, so ctx may be that context or derive from it.
func (t *Ticket) Release(ctx context.Context) error {
	t.releaseOnce.Do(func() {
		t.Remaining()
		t.end(ErrReleased)
		done := t.client.delayClose()
		go func() {
			defer done()
			defer close(t.released)
			body := fields{"key": t.key, "token": t.token}
			r, inDoubt, err := t.client.settle("release", body, (*reply).isRelease)
			if err != nil {
				t.releaseErr = failure(ErrIndeterminate, err)
			} else if !*r.Released && !inDoubt {
				t.releaseErr = ErrNotHeld
			}
		}()
	})
	select {
	case <-t.released:
	case <-ctx.Done():
		if errors.Is(context.Cause(ctx), context.Cause(t.ctx)) {
			<-t.released
		}
	}
	select {
	case <-t.released:
		return t.releaseErr
	default:
		return ctx.Err()
	}
}

// ensureBudget renews a grant that arrived with too little validity, as it can after a proxy resent the
// request. isGone reports that the server no longer has the hold.
func (t *Ticket) ensureBudget(ctx context.Context, budget time.Duration) (isGone bool, _ error) {
	now := t.client.transport.now
	if t.validUntil-now() > budget {
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	r, err := t.sendRenewal(ctx)
	if isGone = err == nil && r.Code != ""; err == nil && !isGone {
		t.validUntil = max(t.validUntil, r.validUntil())
	}
	switch left := t.validUntil - now(); {
	case left <= 0 || isGone:
		return isGone, fmt.Errorf("%w: the grant expired before it arrived", ErrInsufficientLease)
	case left <= budget:
		return false, fmt.Errorf("%w: %v remains, but the work needs %v", ErrInsufficientLease, left, budget)
	}
	return false, nil
}

func (t *Ticket) start(values context.Context, maxHold time.Duration) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.ctx, t.end = context.WithCancelCause(context.WithoutCancel(values))
	if now := t.client.transport.now(); maxHold > 0 {
		t.holdUntil = now + min(maxHold, never-now)
	}
	t.renewAt = t.validUntil - t.lease*2/3
	t.timer = time.AfterFunc(never, func() {
		t.mutex.Lock()
		defer t.mutex.Unlock()
		t.tick()
	})
	stop := context.AfterFunc(t.client.open, func() { t.end(errLostAtClose) })
	context.AfterFunc(t.ctx, func() { stop(); t.timer.Stop() })
	t.tick()
}

// checkValidity returns the time left, and ends the ticket if there is none. The caller holds the mutex.
func (t *Ticket) checkValidity() time.Duration {
	left := min(t.validUntil, t.holdUntil) - t.client.transport.now()
	switch {
	case t.client.open.Err() != nil:
		t.end(errLostAtClose)
	case left <= 0 && t.holdUntil <= t.validUntil:
		t.end(ErrMaxHold)
	case left <= 0:
		t.end(ErrExpired)
	}
	if t.ctx.Err() != nil {
		return 0
	}
	return left
}

// tick starts a renewal if one is due, and sets the timer. The caller holds the mutex.
func (t *Ticket) tick() {
	left, now := t.checkValidity(), t.client.transport.now()
	if left == 0 {
		return
	}
	if now >= t.renewAt {
		t.renewAt = never
		if t.validUntil < t.holdUntil {
			go t.renew()
		}
	}
	// Timers stop while the host is suspended, so read the clock every second.
	t.timer.Reset(min(left, t.renewAt-now, time.Second))
}

func (t *Ticket) renew() {
	r, err := t.sendRenewal(t.ctx)
	t.mutex.Lock()
	defer t.mutex.Unlock()
	switch {
	case t.checkValidity() == 0 || err != nil:
	case r.Code != "":
		t.end(ErrNotHeld)
	default:
		t.validUntil = max(t.validUntil, r.validUntil())
		t.renewAt = max(t.validUntil-t.lease*2/3, t.client.transport.now()+minBackoff)
		t.tick()
	}
}

func (t *Ticket) sendRenewal(ctx context.Context) (*reply, error) {
	body := fields{"key": t.key, "token": t.token, "request_id": *t.id, "lease": seconds(t.lease)}
	build := fixed(body, min(responseTimeout, t.lease/6))
	r, _, err := t.client.transport.call(ctx, request{"renew", build, (*reply).hasValidity, onlyNotHeld})
	return r, err
}
