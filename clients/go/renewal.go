package ticketing

import (
	"context"
	"fmt"
	"time"
)

const minRenewalTimeout = 200 * time.Millisecond

// ensureBudget renews a grant that arrived with too little validity for the budget and the grace, as it can after
// a proxy resent the request. isGone reports that the server no longer has the hold.
func (t *Ticket) ensureBudget(ctx context.Context, budget time.Duration) (isGone bool, _ error) {
	now := t.client.transport.now
	left := t.validUntil - now()
	timeout := settleTimeout
	if spare := left - budget; spare > 0 {
		hasGrace := left >= min(budget+t.grace, t.lease/10*9)
		// The grace is not worth risking a budget that the grant already meets.
		if hasGrace || budget > 0 && spare < timerMargin {
			return false, nil
		}
		timeout = min(timeout, spare/2)
	}
	r, err := t.sendRenewal(ctx, t.client.limit(timeout))
	isGone = err == nil && r.Code != ""
	if err == nil && !isGone {
		t.validUntil = max(t.validUntil, r.validUntil())
	}
	left = t.validUntil - now()
	switch {
	case left <= 0 || isGone:
		return isGone, fmt.Errorf("%w: the grant expired before it arrived", ErrInsufficientLease)
	case left <= budget:
		return false, fmt.Errorf("%w: %v remains, but the work needs %v", ErrInsufficientLease, left, budget)
	}
	return false, nil
}

// start issues the ticket. Its context has the values of parent.
func (t *Ticket) start(parent context.Context, options Options) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.ctx, t.cancel = context.WithCancelCause(context.WithoutCancel(parent))
	now := t.client.transport.now()
	if options.MaxHold > 0 {
		t.holdUntil = now + min(options.MaxHold, never-now)
	}
	t.budgetUntil = now + options.MinWorkBudget
	t.renewAt = t.validUntil - t.lease*2/3
	t.client.tickets.add(t, now)
	t.tick(now)
}

func (t *Ticket) wake() {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.tick(t.client.transport.now())
}

// signalAt returns when the grace begins. The caller holds the mutex.
func (t *Ticket) signalAt() time.Duration {
	return min(t.validUntil, max(t.validUntil-t.grace, t.budgetUntil))
}

// checkValidity returns the time that the hold has left. It ends the hold if there is none, and signals the work if
// the grace has begun or the client has closed. The caller holds the mutex.
func (t *Ticket) checkValidity(now time.Duration) time.Duration {
	left := min(t.validUntil, t.holdUntil) - now
	if t.client.open.Err() != nil {
		// A close ends the ticket, but not the hold. Any unreleased ticket may have running work, and the next
		// holder must not start before that work has stopped (SC-4).
		t.invalidate(errLostAtClose)
	}
	switch {
	case t.hasHoldEnded:
		return 0
	case left <= 0 && t.holdUntil <= t.validUntil:
		t.end(ErrMaxHold)
		return 0
	case left <= 0:
		t.end(ErrExpired)
		return 0
	case now >= t.signalAt():
		t.grace = 0
		t.graceErr = unrenewedError{}
		if t.cancelWork != nil {
			t.cancelWork(t.graceErr)
		}
	}
	return left
}

// tick starts a renewal if one is due, and sets the timer. The caller holds the mutex.
func (t *Ticket) tick(now time.Duration) {
	if t.checkValidity(now) == 0 {
		return
	}
	if now >= t.renewAt {
		t.renewAt = never
		if t.validUntil-t.grace < t.holdUntil {
			var ctx context.Context
			ctx, t.cancelRenewal = context.WithCancel(context.Background())
			go t.renew(ctx)
		}
	}
	delay := min(t.renewAt, t.signalAt(), t.holdUntil) - now
	if t.timer == nil {
		t.timer = time.AfterFunc(delay, t.wake)
	} else {
		t.timer.Reset(delay)
	}
}

func (t *Ticket) renew(ctx context.Context) {
	r, err := t.sendRenewal(ctx, newLimit(never, nil))
	t.mutex.Lock()
	defer t.mutex.Unlock()
	now := t.client.transport.now()
	if t.checkValidity(now) == 0 || err != nil {
		return
	}
	if r.Code != "" {
		t.end(ErrNotHeld)
		return
	}
	t.validUntil = max(t.validUntil, r.validUntil())
	t.renewAt = max(t.validUntil-t.lease*2/3, now+minBackoff)
	t.tick(now)
}

func (t *Ticket) sendRenewal(ctx context.Context, limit *limit) (*reply, error) {
	body := t.fields()
	body.RequestID = *t.id
	body.Lease = seconds(t.lease)
	build := func(_ bool, now time.Duration) message {
		return message{fields: body, timeout: t.renewalTimeout(now), lane: t.client.transport.renewals}
	}
	renewal := request{"renew", build, (*reply).hasValidity, onlyNotHeld}
	r, _, err := t.client.transport.call(ctx, limit, renewal)
	return r, err
}

// renewalTimeout returns the timeout of a renewal's next attempt. With a grace it leaves half of the time until
// the signal, and then until the expiry, for further attempts.
func (t *Ticket) renewalTimeout(now time.Duration) time.Duration {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if t.grace == 0 && t.graceErr == nil {
		return t.responseTimeout()
	}
	return min(t.responseTimeout(), max((t.signalAt()-now)/2, minRenewalTimeout))
}

// responseTimeout leaves time to try several nodes within the lease.
func (t *Ticket) responseTimeout() time.Duration { return min(responseTimeout, t.lease/6) }
