package ticketing

import (
	"cmp"
	"context"
	"iter"
	"time"
)

// A Holder is one hold on a key.
type Holder struct {
	Token       uint64
	Slot, Limit int
	Label       string
	Age         time.Duration
	// Renews reports whether the holder renews its lease.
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
	state, _, err := c.query(ctx, key, "", settleTimeout)
	return state, err
}

// Watch yields the current state of a key, and then the state after each change of its holders. It may skip
// intermediate states. It retries during an outage, and ends after yielding an error, such as ctx.Err().
func (c *Client) Watch(ctx context.Context, key string) iter.Seq2[KeyState, error] {
	return func(yield func(KeyState, error) bool) {
		for version := ""; ; {
			state, latest, err := c.query(ctx, key, version, never)
			if err != nil {
				yield(state, err)
				return
			}
			if latest != version && !yield(state, nil) {
				return
			}
			version = latest
		}
	}
}

func (c *Client) query(
	caller context.Context, key, version string, timeout time.Duration,
) (KeyState, string, error) {
	if err := checkKey(key); err != nil {
		return KeyState{}, "", err
	}
	ctx, stop := c.untilClose(caller)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	build := fixed(fields{"key": key}, responseTimeout)
	if version != "" {
		build = fixed(fields{"key": key, "version": version, "wait": seconds(c.poll)}, c.poll+responseTimeout)
	}
	r, _, err := c.transport.call(ctx, request{"watch", build, (*reply).isState, unlessBusy})
	if err != nil {
		return KeyState{}, "", cmp.Or(c.interruption(caller), c.transport.unavailable(err))
	}
	if r.Code != "" {
		return KeyState{}, "", cmp.Or(c.interruption(caller), r.err())
	}
	state := KeyState{HolderCount: r.HolderCount, Waiting: r.Waiting, Needs: r.Needs}
	for _, holder := range r.Holders {
		holder.Holder.Age = duration(holder.Age)
		state.Holders = append(state.Holders, holder.Holder)
	}
	return state, r.Version, nil
}
