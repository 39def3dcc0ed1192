package ticketing

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"time"
)

// Acquire waits up to options.Wait for a lock, and returns [ErrLocked] if it does not become free.
//
// If ctx ends first, Acquire returns ctx.Err() and withdraws the request in the background. Once Acquire has
// returned a ticket, ctx has no effect on it.
func (c *Client) Acquire(ctx context.Context, key string, options Options) (*Ticket, error) {
	return c.AcquireAll(ctx, []string{key}, options)
}

// TryAcquire is like [Client.Acquire], but ignores options.Wait and makes one attempt.
func (c *Client) TryAcquire(ctx context.Context, key string, options Options) (*Ticket, error) {
	options.Wait = 0
	return c.Acquire(ctx, key, options)
}

// AcquireAll is like [Client.Acquire] for up to 16 keys, which are granted together or not at all.
func (c *Client) AcquireAll(ctx context.Context, keys []string, options Options) (*Ticket, error) {
	if options.Grace != 0 {
		return nil, invalid("a grace needs work to signal; remove it, or use WithLock")
	}
	options.Grace = NoGrace
	return c.acquire(ctx, keys, options)
}

func (c *Client) acquire(ctx context.Context, keys []string, options Options) (*Ticket, error) {
	keys = distinct(keys)
	if err := options.normalize(keys); err != nil {
		return nil, err
	}
	running := c.calls.add(keys)
	defer c.calls.remove(keys, running)
	a := &acquisition{client: c, keys: keys, options: options}
	ticket, err := a.run(ctx)
	if err == nil || !a.inDoubt {
		return ticket, err
	}
	settling := c.settling.add(keys)
	cancelled := make(chan error, 1)
	go func() {
		defer c.settling.remove(keys, settling)
		_, _, err := c.settle("cancel", &fields{RequestID: a.id}, (*reply).isCancel)
		cancelled <- err
	}()
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case cancelErr := <-cancelled:
		if cancelErr != nil {
			causes := withOneHint(fmt.Sprintf("%v; cancel failed: %v", err, cancelErr))
			err = failure(ErrIndeterminate, errors.New(causes))
		}
		return nil, err
	}
}

// An acquisition is the state of one call to AcquireAll.
type acquisition struct {
	client       *Client
	keys         []string
	options      Options
	id, position string
	waitUntil    time.Duration
	queued       *reply // the latest still_waiting for id
	inDoubt      bool   // The server may have a waiter or hold for id.
}

func (a *acquisition) run(ctx context.Context) (*Ticket, error) {
	var ticket *Ticket
	var err error
	if wait := a.options.Wait; wait < time.Second {
		ticket, err = a.tryThenQueue(ctx, wait)
	} else {
		ticket, err = a.awaitTicket(ctx, wait)
	}
	if interruption := a.client.interruption(ctx); interruption != nil {
		err = interruption
	}
	if err != nil {
		return nil, err
	}
	ticket.start(ctx, a.options)
	return ticket, nil
}

// tryThenQueue serves a wait below 1 s, which the server would round up. The try runs to its response, so a
// short wait never does worse than none.
func (a *acquisition) tryThenQueue(ctx context.Context, wait time.Duration) (*Ticket, error) {
	now := a.client.transport.now
	deadline := now() + wait
	settling := a.client.settling.running(a.keys...)
	ticket, refusal := a.awaitTicket(ctx, 0)
	if errors.Is(refusal, ErrLocked) && len(settling) > 0 {
		// The blocker may be a hold that this client had already given up.
		open, stop := a.client.untilClose(ctx)
		defer stop()
		await(open, settling)
		ticket, refusal = a.awaitTicket(ctx, 0)
	}
	if !errors.Is(refusal, ErrLocked) || now() >= deadline {
		return ticket, refusal
	}
	ctx, cancel := context.WithTimeout(ctx, deadline-now())
	defer cancel()
	ticket, err := a.awaitTicket(ctx, time.Second)
	if err != nil && ctx.Err() != nil {
		return nil, refusal
	}
	return ticket, err
}

// awaitTicket queues again if a grant expires before it arrives, as when the process is paused.
func (a *acquisition) awaitTicket(ctx context.Context, wait time.Duration) (*Ticket, error) {
	now := a.client.transport.now()
	// The cap, which is over a century, keeps sums from overflowing.
	a.waitUntil = now + roundUp(min(wait, never/2))
	for {
		a.restart()
		grant, err := a.awaitGrant(ctx, now)
		if err != nil {
			return nil, err
		}
		ticket := newTicket(a.client, a.keys, a.id, a.options, grant)
		isGone, err := ticket.ensureBudget(ctx, a.options.MinWorkBudget)
		if !isGone {
			return ticket, err
		}
		now = a.client.transport.now()
		if now >= a.waitUntil {
			return nil, err
		}
	}
}

func (a *acquisition) awaitGrant(ctx context.Context, now time.Duration) (*reply, error) {
	limit := a.client.limit(max(a.waitUntil-now, 0) + settleTimeout)
	for {
		id := a.id
		isGrant := func(r *reply) bool { return isSameID(r.RequestID, id) && r.Token != nil && r.hasValidity() }
		r, inDoubt, err := a.client.transport.call(ctx, limit, request{"acquire", a.build, isGrant, anyCode})
		a.inDoubt = a.inDoubt || inDoubt
		if err != nil {
			return nil, failure(ErrUnavailable, err)
		}
		switch r.Code {
		case "":
			a.inDoubt = true
			return r, nil
		case "still_waiting":
			a.inDoubt = true
			a.queued = r
			a.position = cmp.Or(r.Position, a.position)
		case "request_finished":
			// A reply was lost, or the grant expired before the client collected it.
			a.restart()
			sleep(ctx, minBackoff)
		case "locked", "busy", "storage_failed":
			a.inDoubt = false
			return nil, r.err()
		default:
			return nil, r.err()
		}
	}
}

// isSameID reports whether a server's UUID has the hexadecimal digits of id. It allocates nothing.
func isSameID(uuid, id string) bool {
	for group := ""; uuid != ""; id = id[len(group):] {
		group, uuid, _ = strings.Cut(uuid, "-")
		if len(group) > len(id) || !strings.EqualFold(group, id[:len(group)]) {
			return false
		}
	}
	return id == ""
}

// build polls briefly until a node has responded, and then for at most half of the remaining wait. A frozen
// node therefore cannot use up the wait.
func (a *acquisition) build(isRetry bool, now time.Duration) message {
	m := message{fields: a.options.fields(a.keys), waitUntil: a.waitUntil}
	left := min(roundUp(a.waitUntil-now), MaxWait)
	poll := min(left, time.Second)
	if a.queued == nil {
		m.lane = a.client.transport.acquires
		m.keys = a.keys
	} else if !isRetry {
		m.follows = a.queued
		poll = min(roundUp(left/2), a.client.poll)
	}
	m.fields.RequestID = a.id
	m.fields.Poll = seconds(poll)
	m.fields.Position = a.position
	m.timeout = poll + responseTimeout
	return m
}

// restart makes the next attempt a new request.
func (a *acquisition) restart() {
	var id [16]byte
	if _, err := rand.Read(id[:]); err != nil {
		panic("ticketing: no random numbers: " + err.Error())
	}
	a.id = hex.EncodeToString(id[:])
	a.position = ""
	a.queued = nil
	a.inDoubt = false
}
