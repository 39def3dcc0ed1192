package ticketing

import (
	"context"
	"errors"
	"iter"
	"time"
)

const (
	staleAfter = 9 * time.Second
	freshPoll  = 4 * time.Second // leaves time to try two more nodes within staleAfter
)

// A Holder is one hold on a key.
type Holder struct {
	Token       uint64
	Slot, Limit int
	Label       string
	Age         time.Duration
	// Renews reports whether the hold has been renewed.
	Renews bool
}

// A KeyState describes a key at one moment.
type KeyState struct {
	// Holders is oldest first. It is empty if the key is free, and truncated if it is shorter than
	// HolderCount.
	Holders              []Holder
	HolderCount, Waiting int
	// Needs lists the other keys that a key set at the head of the queue is waiting for.
	Needs []string
}

// Holders returns the current state of a key, or [ErrUnavailable] after 5 s.
func (c *Client) Holders(ctx context.Context, key string) (KeyState, error) {
	r, _, err := c.query(ctx, query{key: key, timeout: settleTimeout})
	if err != nil {
		return KeyState{}, err
	}
	return r.state(), nil
}

// Watch yields the current state of a key, and then the state after each change of its holders. It may skip
// intermediate states. It retries silently during an outage, and ends after yielding an error, such as
// ctx.Err().
func (c *Client) Watch(ctx context.Context, key string) iter.Seq2[KeyState, error] {
	return func(yield func(KeyState, error) bool) {
		q := query{key: key, timeout: never}
		for {
			r, _, err := c.query(ctx, q)
			if err != nil {
				yield(KeyState{}, err)
				return
			}
			if r.Version != q.version && !yield(r.state(), nil) {
				return
			}
			q.version = r.Version
			q.wait = c.poll
			q.retryWait = c.poll
		}
	}
}

// WatchFresh is like [Client.Watch], but yields the last state with an error that matches [ErrStale] once no
// node has confirmed that state for 9 s. The watch then continues, and yields the next confirmed state even
// if it is unchanged.
func (c *Client) WatchFresh(ctx context.Context, key string) iter.Seq2[KeyState, error] {
	return func(yield func(KeyState, error) bool) {
		last := &reply{}
		isStale := false
		q := query{key: key, timeout: staleAfter}
		for {
			r, timedOut, err := c.query(ctx, q)
			switch {
			case timedOut:
				if !yield(last.state(), failure(ErrStale, err)) {
					return
				}
				isStale = true
				q.wait = 0
				q.timeout = never
				continue
			case err != nil:
				yield(KeyState{}, err)
				return
			}
			confirmed := c.transport.now()
			if (isStale || r.Version != q.version) && !yield(r.state(), nil) {
				return
			}
			// The time that the caller took shortens the next poll, so that it does not look like an outage.
			age := c.transport.now() - confirmed
			q.version = r.Version
			q.wait = min(c.poll, roundUp(freshPoll-age))
			q.timeout = max(staleAfter-age, responseTimeout)
			last = r
			isStale = false
		}
	}
}

// A query is one watch request. Its first attempt waits for a change for wait, and the others for retryWait.
type query struct {
	key, version             string
	wait, retryWait, timeout time.Duration
}

func (q query) build(isRetry bool, _ time.Duration) message {
	if isRetry {
		q.wait = q.retryWait
	}
	body := &fields{Key: q.key, Version: q.version}
	if q.version != "" {
		wait := seconds(q.wait)
		body.Wait = &wait
	}
	return message{fields: body, timeout: q.wait + responseTimeout}
}

func (c *Client) query(ctx context.Context, q query) (_ *reply, timedOut bool, _ error) {
	if err := checkKey(q.key); err != nil {
		return nil, false, err
	}
	limit := c.limit(q.timeout)
	r, _, err := c.transport.call(ctx, limit, request{"watch", q.build, (*reply).isState, unlessBusy})
	switch {
	case err == nil && r.Code == "":
		return r, false, nil
	case c.interruption(ctx) != nil:
		return nil, false, c.interruption(ctx)
	case err != nil:
		return nil, true, failure(ErrUnavailable, err)
	}
	// At the timeout, call returns a refusal of the secret that it was still retrying.
	err = r.err()
	return nil, limit.isReached() && errors.Is(err, ErrAuth), err
}

func (r *reply) state() KeyState {
	state := KeyState{HolderCount: r.HolderCount, Waiting: r.Waiting, Needs: r.Needs}
	for _, holder := range r.Holders {
		holder.Holder.Age = duration(holder.Age)
		state.Holders = append(state.Holders, holder.Holder)
	}
	return state
}
