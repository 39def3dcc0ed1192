package ticketing

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptrace"
	"os"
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
	maxResponse     = 4 << 20
)

type fields map[string]any

// A request is an operation that is safe to repeat on any node.
type request struct {
	operation string
	// build returns the body of the next copy, and the time after which to try another node.
	build func(isRetry bool) (fields, time.Duration)
	// isComplete reports whether a 200 response has the required fields.
	isComplete func(*reply) bool
	// isFinal reports whether a definite error ends the request.
	isFinal func(code string) bool
}

func fixed(body fields, timeout time.Duration) func(bool) (fields, time.Duration) {
	return func(bool) (fields, time.Duration) { return body, timeout }
}

func anyCode(string) bool          { return true }
func unlessBusy(code string) bool  { return code != "busy" }
func onlyNotHeld(code string) bool { return code == "not_held" }

// An attempt is one copy of a request.
type attempt struct {
	node     int
	abort    context.CancelFunc
	reply    *reply
	err      error
	inDoubt  bool // The copy may have been executed, and its result is unknown.
	rotating bool // The server refused the secret, but a rotation may be in progress.
}

// A pool is the part of [http.Transport] that the client uses. If one connection has died silently, as in a
// load balancer's failover, the idle ones may have too. Trying them one by one could use up a lease, so a
// copy without a response closes them.
type pool interface {
	http.RoundTripper
	CloseIdleConnections()
}

// A transport sends requests to whichever node responds.
type transport struct {
	config      Config
	urls        []string
	http        pool
	now         func() time.Duration
	secret      atomic.Pointer[string]
	preferred   atomic.Int64
	nextWarning atomic.Int64
	reached     atomic.Bool // The API has responded at least once.
	closed      atomic.Bool // The client has closed, so a late request keeps no connection.

	accepted   atomic.Bool // A server has accepted the secret since the last refusal.
	mutex      sync.Mutex  // guards graceUntil
	graceUntil time.Duration
}

func newTransport(config Config) (*transport, error) {
	urls, urlErr := config.baseURLs()
	tlsConfig, tlsErr := config.tlsConfig()
	secret, secretErr := config.readSecret()
	if err := errors.Join(urlErr, tlsErr, secretErr); err != nil {
		return nil, err
	}
	// HTTP/1.1 without a connection limit: a renewal never queues behind a long poll, and a second copy uses
	// another connection, which a load balancer can route to another node.
	t := &transport{config: config, urls: urls, now: now, http: &http.Transport{
		DialContext:         (&net.Dialer{Timeout: settleTimeout}).DialContext,
		TLSClientConfig:     tlsConfig,
		TLSHandshakeTimeout: settleTimeout,
		MaxIdleConnsPerHost: 256,
		IdleConnTimeout:     30 * time.Second,
		DisableCompression:  true,
	}}
	t.secret.Store(&secret)
	return t, nil
}

// call repeats a request until it gets a 200, still_waiting or a final error. A copy that times out stays in
// flight beside the next one, so neither a frozen node nor a slow cluster defeats the request. If ctx ends
// first, call returns a 401 that it was retrying, or else the last failure. inDoubt reports whether any other
// copy may have been executed.
func (t *transport) call(ctx context.Context, r request) (_ *reply, inDoubt bool, _ error) {
	var copies []*attempt
	results, pending := make(chan *attempt), 0
	defer func() {
		for _, a := range copies {
			a.abort()
		}
		for ; pending > 0; pending-- {
			a := <-results
			inDoubt = inDoubt || a.inDoubt || a.reply != nil && !a.reply.Definite
		}
		if t.closed.Load() {
			t.http.CloseIdleConnections()
		}
	}()
	start, node, backoff := t.now(), int(t.preferred.Load()), minBackoff
	lastErr := errors.New("no response")
	var refusal *reply
	giveUp := func() (*reply, bool, error) {
		if refusal != nil {
			return refusal, inDoubt, nil
		}
		return nil, inDoubt, lastErr
	}
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for count := 1; ctx.Err() == nil; count++ {
		body, timeout := r.build(count > 1)
		lateAt := t.now() + timeout + maxBackoff
		copyCtx, abort := context.WithCancel(ctx)
		latest := &attempt{node: node, abort: abort}
		if copies = append(copies, latest); len(copies) > maxCopies {
			copies[0].abort()
			copies = copies[1:]
		}
		pending++
		go func() {
			t.send(copyCtx, latest, r, body)
			results <- latest
		}()
		timer.Reset(timeout)
		for failed, due := false, false; !due; {
			select {
			case <-ctx.Done():
				return giveUp()
			case <-timer.C:
				if t.now() > lateAt {
					// The process was paused, so a response may be waiting to be read.
					lateAt = never
					timer.Reset(min(timeout/4, maxBackoff))
				} else if due = true; !failed {
					lastErr = fmt.Errorf("%s did not respond", t.urls[node])
					t.http.CloseIdleConnections()
				}
			case a := <-results:
				pending--
				inDoubt = inDoubt || a.inDoubt
				if a.err == nil || a.reply != nil && r.isFinal(a.reply.Code) {
					if !a.rotating {
						t.preferred.Store(int64(a.node))
						return a.reply, inDoubt, nil
					}
					refusal = a.reply
				}
				// An earlier copy fails when the latest supersedes it, which is no reason to send another.
				if a != latest || ctx.Err() != nil {
					continue
				}
				failed, lastErr = true, fmt.Errorf("%s: %w", t.urls[node], a.err)
				if due = count < len(t.urls); !due {
					timer.Reset(backoff/2 + rand.N(backoff/2))
					backoff = min(2*backoff, maxBackoff, timeout)
				}
			}
		}
		next := (node + 1) % len(t.urls)
		t.preferred.CompareAndSwap(int64(node), int64(next))
		node = next
		if t.now()-start >= responseTimeout {
			t.warn(r.operation, lastErr)
		}
	}
	return giveUp()
}

// unavailable returns the error for a request that got no final response.
func (t *transport) unavailable(cause error) error {
	if !t.reached.Load() {
		cause = fmt.Errorf("%w (check the URL's scheme and port against the server's listen-http)", cause)
	}
	return failure(ErrUnavailable, cause)
}

// send posts one copy and records its outcome in a. A definite error sets both a.reply and a.err.
func (t *transport) send(ctx context.Context, a *attempt, r request, body fields) {
	var connected atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}
	secret := *t.secret.Load()
	result := &reply{sent: t.now()}
	url := t.urls[a.node] + "/v1/" + r.operation
	status, err := t.post(httptrace.WithClientTrace(ctx, trace), url, secret, body, result)
	switch {
	case status == 0:
		a.err, a.inDoubt = err, connected.Load()
		if a.inDoubt && ctx.Err() == nil {
			t.http.CloseIdleConnections()
		}
		return
	case err == nil && status == http.StatusOK && result.Code == "" && r.isComplete(result):
		a.reply = result
	case err != nil || status < http.StatusBadRequest || result.Code == "":
		a.err, a.inDoubt = fmt.Errorf("unexpected response with HTTP status %d", status), true
		return
	case result.Code == "still_waiting" && r.operation == "acquire":
		a.reply = result
	case result.Definite:
		a.reply, a.err = result, result.err()
		a.rotating = status == http.StatusUnauthorized && t.mayBeRotating(secret)
	default:
		a.err, a.inDoubt = result.err(), true
	}
	t.reached.Store(true)
	if a.err == nil {
		t.accepted.Store(true)
	}
}

// mayBeRotating reports whether to retry after a server refused a secret. Nodes load a new secret one by one,
// so a secret that has worked or has just changed gets a grace period.
func (t *transport) mayBeRotating(refused string) bool {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if isChanged := t.reloadSecret() != refused; t.accepted.Swap(false) || isChanged {
		t.graceUntil = t.now() + rotationGrace
	}
	return t.now() < t.graceUntil
}

func (t *transport) post(ctx context.Context, url, secret string, body fields, into *reply) (int, error) {
	encoded, err := json.Marshal(body)
	if err != nil {
		return 0, err
	}
	post, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(encoded))
	if err != nil {
		return 0, err
	}
	post.Header.Set("Content-Type", "application/json")
	if secret != "" {
		post.Header.Set("Authorization", "Bearer "+secret)
	}
	response, err := t.http.RoundTrip(post)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	content, err := io.ReadAll(io.LimitReader(response.Body, maxResponse))
	if err == nil {
		err = json.Unmarshal(content, into)
	}
	return response.StatusCode, err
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
