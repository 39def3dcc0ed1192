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

// A Ticket is a held lock. It renews its lease until it is released or lost, and is safe for concurrent use.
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
	end                            context.CancelCauseFunc
	validUntil, holdUntil, renewAt time.Duration
	timer                          *time.Timer

	released   task // nil until the release starts
	releaseErr error
}

const never = time.Duration(math.MaxInt64)

func newTicket(c *Client, keys []string, id string, lease time.Duration, grant *reply) *Ticket {
	return &Ticket{
		client: c, keys: keys, id: &id, token: *grant.Token, slot: grant.Slot, lease: lease,
		validUntil: grant.validUntil(), holdUntil: never,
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
	return t.checkValidity(t.client.transport.now())
}

// Err returns nil while the lock is held, and then [ErrReleased] or an error that matches [ErrLost].
func (t *Ticket) Err() error {
	t.Remaining()
	return context.Cause(t.ctx)
}

// String describes the ticket by its first key and its token.
func (t *Ticket) String() string { return fmt.Sprintf("%s (token %d)", t.keys[0], t.token) }

// Release stops renewal and frees the lock, within 5 s. Its error matches [ErrLost] if the hold had already
// ended, [ErrNotHeld] if the server said so, and [ErrIndeterminate] if no node confirmed the release. Later
// calls return the same result.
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
	}
}

// lose ends the ticket, unless it has already ended.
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

// finish releases the lock, and returns the loss if the hold had already ended.
func (t *Ticket) finish() error {
	<-t.startRelease(false)
	if loss := t.knownLoss(); loss != nil || !errors.Is(t.releaseErr, ErrNotHeld) {
		return loss
	}
	return ErrNotHeld
}

// bind returns a child of ctx that ends together with the ticket, and has the same cause.
func (t *Ticket) bind(ctx context.Context) context.Context {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	ctx, cancel := context.WithCancelCause(ctx)
	end := t.end
	t.end = func(cause error) { end(cause); cancel(context.Cause(t.ctx)) }
	if t.ctx.Err() != nil {
		cancel(context.Cause(t.ctx))
	}
	return ctx
}

// ensureBudget renews a grant that arrived with too little validity, as it can after a proxy resent the
// request. isGone reports that the server no longer has the hold.
func (t *Ticket) ensureBudget(ctx context.Context, budget time.Duration) (isGone bool, _ error) {
	now := t.client.transport.now
	if t.validUntil-now() > budget {
		return false, nil
	}
	r, err := t.sendRenewal(ctx, settleTimeout)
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
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(values))
	now := t.client.transport.now()
	if maxHold > 0 {
		t.holdUntil = now + min(maxHold, never-now)
	}
	t.renewAt = t.validUntil - t.lease*2/3
	t.timer = time.AfterFunc(never, t.wake)
	t.client.tickets.add(t, now)
	t.ctx, t.end = ctx, func(cause error) { cancel(cause); t.timer.Stop(); t.client.tickets.remove(t) }
	t.tick(now)
}

func (t *Ticket) wake() {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.tick(t.client.transport.now())
}

// checkValidity returns the time left, and ends the ticket if there is none. The caller holds the mutex.
func (t *Ticket) checkValidity(now time.Duration) time.Duration {
	left := min(t.validUntil, t.holdUntil) - now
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
func (t *Ticket) tick(now time.Duration) {
	left := t.checkValidity(now)
	if left == 0 {
		return
	}
	if now >= t.renewAt {
		t.renewAt = never
		if t.validUntil < t.holdUntil {
			go t.renew()
		}
	}
	t.timer.Reset(min(left, t.renewAt-now))
}

func (t *Ticket) renew() {
	r, err := t.sendRenewal(t.ctx, never)
	t.mutex.Lock()
	defer t.mutex.Unlock()
	switch now := t.client.transport.now(); {
	case t.checkValidity(now) == 0 || err != nil:
	case r.Code != "":
		t.end(ErrNotHeld)
	default:
		t.validUntil = max(t.validUntil, r.validUntil())
		t.renewAt = max(t.validUntil-t.lease*2/3, now+minBackoff)
		t.tick(now)
	}
}

func (t *Ticket) sendRenewal(ctx context.Context, timeout time.Duration) (*reply, error) {
	body := t.fields().text("request_id", *t.id).seconds("lease", t.lease)
	build := fixed(message{fields: body, timeout: t.responseTimeout(), lane: t.client.transport.holds})
	renewal := request{"renew", build, (*reply).hasValidity, onlyNotHeld}
	r, _, err := t.client.transport.call(ctx, t.client.limit(timeout), renewal)
	return r, err
}

// fields identifies the hold.
func (t *Ticket) fields() fields { return newFields().text("key", t.keys[0]).number("token", t.token) }

// responseTimeout leaves time to try several nodes within the lease.
func (t *Ticket) responseTimeout() time.Duration { return min(responseTimeout, t.lease/6) }
