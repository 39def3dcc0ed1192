package ticketing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	responseTimeout = 2 * time.Second  // from when a response is due
	settleTimeout   = 5 * time.Second  // for a release or cancel, an acquire after its wait, and work after Close
	rotationGrace   = 10 * time.Second // for all nodes to load a new secret
	minBackoff      = 50 * time.Millisecond
	maxBackoff      = 500 * time.Millisecond
	maxCopies       = 4 // of one request in flight
)

// A request is an operation that is safe to repeat on any node.
type request struct {
	operation string
	// build returns the next copy.
	build func(isRetry bool, now time.Duration) message
	// isComplete reports whether a 200 response has the required fields.
	isComplete func(*reply) bool
	// isFinal reports whether a definite error ends the request.
	isFinal func(code string) bool
}

// A message is the content of one copy of a request.
type message struct {
	fields  fields
	timeout time.Duration // after which to try another node
	lane    *lane         // nil for a copy that is never batched

	// These are for an acquire.
	keys      []string      // to queue for in call order
	waitUntil time.Duration // gives the wait when the copy is sent
	follows   *reply        // a still_waiting, whose node keeps the place
}

func fixed(m message) func(bool, time.Duration) message {
	return func(bool, time.Duration) message { return m }
}

func anyCode(string) bool          { return true }
func unlessBusy(code string) bool  { return code != "busy" }
func onlyNotHeld(code string) bool { return code == "not_held" }

// An attempt is one copy of a request. The transport's mutex guards it until it is sent to results.
type attempt struct {
	message
	operation string
	results   chan<- *attempt
	node      int
	flight    *flight // nil while the attempt waits in its lane

	sent   time.Duration
	secret string
	status int
	reply  *reply
	err    error

	isBlocking bool // Its keys are counted in lane.blocked.
	isDone     bool // It has a result or was withdrawn.
	wasSent    bool
	wasResent  bool // A batch with this attempt got a 404.
}

// A transport sends requests to whichever node responds.
type transport struct {
	config      Config
	urls        []string
	pool        pool
	now         func() time.Duration
	secret      atomic.Pointer[string]
	preferred   atomic.Int64
	nextWarning atomic.Int64
	reached     atomic.Bool // The API has responded at least once.
	closed      atomic.Bool // The client has closed, so a late request keeps no connection.

	mutex sync.Mutex
	// Renewals, releases and cancels have their own lane, so that they never wait behind acquires.
	acquires, holds *lane
	unbatchedUntil  []time.Duration // by node
	unsent          []*flight

	accepted   atomic.Bool // A server has accepted the secret since the last refusal.
	graceMutex sync.Mutex
	graceUntil time.Duration
}

func newTransport(config Config) (*transport, error) {
	urls, urlErr := config.baseURLs()
	tlsConfig, tlsErr := config.tlsConfig()
	secret, secretErr := config.readSecret()
	pool, poolErr := newSocketPool(urls, tlsConfig)
	if err := errors.Join(urlErr, tlsErr, secretErr, poolErr); err != nil {
		return nil, err
	}
	t := &transport{config: config, urls: urls, pool: pool, now: now, unbatchedUntil: make([]time.Duration, len(urls))}
	t.acquires, t.holds = newLane(t), newLane(t)
	t.secret.Store(&secret)
	return t, nil
}

// call repeats a request until it gets a 200, still_waiting or a final error. A copy that times out stays in
// flight beside the next one, so neither a frozen node nor a slow cluster defeats the request. If ctx ends
// or the limit is reached first, call returns a 401 that it was retrying, or else the last failure. inDoubt
// reports whether any other copy may have been executed.
func (t *transport) call(ctx context.Context, limit *limit, r request) (_ *reply, inDoubt bool, _ error) {
	var latest *attempt
	pending := make([]*attempt, 0, maxCopies)
	// Results are received before the next copy starts, so this never blocks a flight.
	results := make(chan *attempt, maxCopies+1)
	defer func() {
		for _, a := range pending {
			inDoubt = t.withdraw(a) || inDoubt
		}
		if t.closed.Load() {
			t.pool.closeIdle()
		}
	}()
	start, node, backoff := t.now(), int(t.preferred.Load()), minBackoff
	lastErr := errNoResponse
	var refusal *reply
	giveUp := func() (*reply, bool, error) {
		if refusal != nil {
			return refusal, inDoubt, nil
		}
		return nil, inDoubt, lastErr
	}
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	var dueAt time.Duration
	setTimer := func(now, delay time.Duration) {
		dueAt = now + delay
		timer.Reset(min(delay, limit.untilCheck()))
	}
	for count, now := 1, start; ctx.Err() == nil && !limit.isReached(); count++ {
		if len(pending) == maxCopies {
			inDoubt = t.withdraw(pending[0]) || inDoubt
			pending = pending[1:]
		}
		previous := latest
		latest = &attempt{message: r.build(count > 1, now), operation: r.operation, results: results, node: node}
		if latest.follows != nil {
			latest.node = latest.follows.node
		}
		pending = append(pending, latest)
		setTimer(now, latest.timeout)
		t.submit(latest, previous, now)
		for failed, due, wasPaused := false, false, false; !due || len(results) > 0; {
			select {
			case <-ctx.Done():
				return giveUp()
			case <-limit.closing:
				return giveUp()
			case <-timer.C:
				if now = t.now(); !failed && !wasPaused {
					node, dueAt = t.progress(latest, now)
				}
				switch {
				case limit.isReached():
					return giveUp()
				case now < dueAt:
					setTimer(now, dueAt-now)
				case failed:
					due = true
				case now > dueAt+maxBackoff && !wasPaused:
					// The process was paused, so a response may be waiting to be read.
					wasPaused = true
					setTimer(now, min(latest.timeout/4, maxBackoff))
				default:
					due, lastErr = true, fmt.Errorf("%s did not respond", t.urls[node])
					t.pool.closeIdle()
				}
			case a := <-results:
				pending = slices.DeleteFunc(pending, func(other *attempt) bool { return other == a })
				inDoubt = t.classify(a, r) || a.wasResent || inDoubt
				isRotating := a.reply != nil && a.status == http.StatusUnauthorized && t.mayBeRotating(a.secret)
				if a.err == nil || a.reply != nil && r.isFinal(a.reply.Code) {
					if !isRotating {
						t.preferred.Store(int64(a.node))
						return a.reply, inDoubt, nil
					}
					refusal = a.reply
				}
				// An earlier copy fails when the latest supersedes it, which is no reason to send another.
				if a != latest || due || ctx.Err() != nil {
					continue
				}
				failed, node, lastErr = true, a.node, fmt.Errorf("%s: %w", t.urls[a.node], a.err)
				if due = count < len(t.urls); !due {
					setTimer(t.now(), backoff/2+rand.N(backoff/2))
					backoff = min(2*backoff, maxBackoff, latest.timeout)
				}
			}
		}
		next := (node + 1) % len(t.urls)
		t.preferred.CompareAndSwap(int64(node), int64(next))
		if node = next; t.now()-start >= responseTimeout {
			t.warn(r.operation, lastErr)
		}
		now = t.now()
	}
	return giveUp()
}

var errNoResponse = errors.New("no response")

// unavailable returns the error for a request that got no final response.
func (t *transport) unavailable(cause error) error {
	if !t.reached.Load() {
		cause = fmt.Errorf("%w (check the URL's scheme and port against the server's listen-http)", cause)
	}
	return failure(ErrUnavailable, cause)
}

// classify leaves a.reply for a success, a.err for a failure, and both for a definite error. It reports whether
// a failed attempt may have been executed.
func (t *transport) classify(a *attempt, r request) (inDoubt bool) {
	result := a.reply
	switch {
	case a.err != nil:
		return a.wasSent
	case result != nil && a.status == http.StatusOK && result.Code == "" && r.isComplete(result):
	case result == nil || a.status < http.StatusBadRequest || result.Code == "":
		a.reply, a.err = nil, fmt.Errorf("unexpected response with HTTP status %d", a.status)
		return true
	case result.Code == "still_waiting" && r.operation == "acquire":
	case result.Definite:
		a.err = result.err()
	default:
		a.reply, a.err, inDoubt = nil, result.err(), true
	}
	result.sent, result.node = a.sent, a.node
	t.reached.Store(true)
	if a.err == nil {
		t.accepted.Store(true)
	}
	return inDoubt
}

// mayBeRotating reports whether to retry after a server refused a secret. Nodes load a new secret one by one,
// so a secret that has worked or has just changed gets a grace period.
func (t *transport) mayBeRotating(refused string) bool {
	t.graceMutex.Lock()
	defer t.graceMutex.Unlock()
	if isChanged := t.reloadSecret() != refused; t.accepted.Swap(false) || isChanged {
		t.graceUntil = t.now() + rotationGrace
	}
	return t.now() < t.graceUntil
}

// reloadSecret returns the current secret. It keeps the old one if the file is a pipe or is being rewritten.
func (t *transport) reloadSecret() string {
	if info, err := os.Stat(t.config.SecretFile); err == nil && info.Mode().IsRegular() {
		if secret, err := t.config.readSecret(); err == nil {
			t.secret.Store(&secret)
		}
	}
	return *t.secret.Load()
}

func (t *transport) warn(operation string, err error) {
	now, next := t.now(), t.nextWarning.Load()
	if int64(now) >= next && t.nextWarning.CompareAndSwap(next, int64(now+time.Minute)) {
		cmp.Or(t.config.Logger, slog.Default()).Warn("ticketing: retrying "+operation, "error", err)
	}
}
