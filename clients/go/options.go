package ticketing

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"
)

const (
	// MaxWait is the longest finite [Options.Wait].
	MaxWait = 65535 * time.Second
	// WaitForever is an [Options.Wait] that lasts until the context ends or the client closes.
	WaitForever = never
	// NoGrace is an [Options.Grace] that ends the work's context only when the ticket ends.
	NoGrace = -never
)

// Options configures an acquire. The zero value makes one attempt at an exclusive lock.
type Options struct {
	// Wait is the time to queue for the lock, or [WaitForever]. Above 1 s, it is rounded up to whole seconds.
	Wait time.Duration
	// Lease is how long the lock outlives a holder that stops renewing: 1 to 250 s, rounded up.
	// The default is 30 s.
	Lease time.Duration
	// MinWorkBudget is the validity that must remain when the ticket is returned.
	MinWorkBudget time.Duration
	// MaxHold ends the ticket that long after it was returned, in case the work hangs. Zero sets no limit.
	MaxHold time.Duration
	// Label identifies the holder to operators and watchers, in up to 128 bytes. The default is "HOST pid N".
	Label string
	// Limit makes the key a semaphore with at most that many holders, up to 65,535. The default is 1.
	Limit int
	// Shared takes a read lock, which excludes only holders with a limit.
	Shared bool
	// Grace is the time that work gets to stop. If no renewal is confirmed in time, the work's context ends that
	// long before the ticket does, but not within MinWorkBudget. It is at most half the lease, or [NoGrace]. The
	// default is a tenth of the lease, up to 5 s. Acquire, TryAcquire and AcquireAll run no work, and refuse it.
	Grace time.Duration
}

var defaultLabel = sync.OnceValue(func() string {
	const maxHostLength = 100
	host, _ := os.Hostname()
	host = strings.ToValidUTF8(host[:min(len(host), maxHostLength)], "?")
	return fmt.Sprintf("%s pid %d", cmp.Or(host, "unknown-host"), os.Getpid())
})

func checkKey(key string) error {
	switch {
	case key == "":
		return invalid("the key is empty; use 1 to 128 bytes")
	case len(key) > 128:
		return invalid("key %.150q has %d bytes; use 1 to 128", key, len(key))
	case !utf8.ValidString(key):
		return invalid("key %q is not valid UTF-8", key)
	}
	if at := strings.IndexAny(key, " \r\n"); at >= 0 {
		names := map[byte]string{' ': "space", '\r': "carriage return", '\n': "line feed"}
		return invalid("key %q has a %s; remove or replace it", key, names[key[at]])
	}
	return nil
}

// distinct returns a copy of keys without repetitions.
func distinct(keys []string) []string {
	seen := map[string]bool{}
	return slices.DeleteFunc(slices.Clone(keys), func(key string) bool {
		isRepeated := seen[key]
		seen[key] = true
		return isRepeated
	})
}

// normalize checks the options, and applies defaults and rounding.
func (o *Options) normalize(keys []string) error {
	o.Lease = cmp.Or(o.Lease, 30*time.Second)
	// The server deducts 0.2% for clock drift.
	usable := roundUp(o.Lease)/1000*998 - timerMargin
	switch {
	case len(keys) < 1 || len(keys) > 16:
		return invalid("a lock needs 1 to 16 distinct keys, not %d", len(keys))
	case o.Wait < 0 || o.Wait > MaxWait && o.Wait != WaitForever:
		return invalid("the wait must be from 0 to 65,535 s or WaitForever, not %v", o.Wait)
	case o.Lease < time.Second || o.Lease > 250*time.Second:
		return invalid("the lease must be from 1 to 250 s, not %v", o.Lease)
	case o.MinWorkBudget < 0 || o.MinWorkBudget >= usable:
		return invalid("this lease needs a work budget from 0 to below %v, not %v", usable, o.MinWorkBudget)
	case o.MaxHold != 0 && o.MaxHold < o.MinWorkBudget:
		return invalid("the maximum hold must be positive and cover the work budget, not %v", o.MaxHold)
	case o.Grace < 0 && o.Grace != NoGrace || o.Grace > roundUp(o.Lease)/2:
		return invalid("the grace must be from 0 to half the lease or NoGrace, not %v", o.Grace)
	case len(o.Label) > 128 || !utf8.ValidString(o.Label):
		return invalid("the label must be at most 128 bytes of UTF-8")
	case o.Limit < 0 || o.Limit > 65535:
		return invalid("the limit must be from 1 to 65,535, not %d", o.Limit)
	case o.Limit != 0 && o.Shared:
		return invalid("set either a limit or shared, not both")
	case len(keys) > 1 && (o.Limit > 1 || o.Shared):
		return invalid("a set of keys cannot be shared or have a limit above 1")
	}
	for _, key := range keys {
		if err := checkKey(key); err != nil {
			return err
		}
	}
	o.Label = cmp.Or(o.Label, defaultLabel())
	o.Lease = roundUp(o.Lease)
	switch o.Grace {
	case 0:
		o.Grace = min(o.Lease/10, 5*time.Second)
	case NoGrace:
		o.Grace = 0
	}
	return nil
}

// fields returns the part of an acquire that is the same in every attempt.
func (o *Options) fields(keys []string) *fields {
	body := &fields{Lease: seconds(o.Lease), Label: o.Label, Shared: o.Shared}
	if len(keys) == 1 {
		body.Key = keys[0]
	} else {
		body.Keys = keys
	}
	if o.Limit > 1 {
		body.Limit = o.Limit
	}
	return body
}
