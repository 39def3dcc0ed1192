package ticketing

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"
)

const batchRoute = "batch"

// A batch is one HTTP request, with one or more attempts. The transport's mutex guards it.
type batch struct {
	transport  *transport
	lane       *lane // nil for a single attempt outside the lanes
	singleOf   *lane // the lane that limits such an attempt, if any
	node       *node
	connection connection
	attempts   []*attempt
	live       int // attempts that are not done
	started    time.Duration
	overdueAt  time.Duration // when a lane at its limit may abort it
	route      string        // empty until the batch is sent

	isPatient       bool
	isAborted       bool
	followsResponse bool // It was sent after node.servesOtherRoutes was set.
}

// start reserves a connection for attempts. The caller holds the mutex, and sends the batch by unlocking.
func (t *transport) start(l *lane, n *node, attempts []*attempt, now time.Duration) *batch {
	b := &batch{transport: t, lane: l, node: n, attempts: attempts, live: len(attempts), started: now, overdueAt: never}
	for _, a := range attempts {
		a.batch = b
		a.node = n
		b.overdueAt = min(b.overdueAt, now+a.timeout)
	}
	if l != nil && l.isPatient(now) {
		b.isPatient = true
		b.overdueAt = max(b.overdueAt, now+responseTimeout)
	}
	b.connection = t.pool.reserve(b)
	t.unsent = append(t.unsent, b)
	return b
}

// startSingly sends each attempt on its own route, outside its lane.
func (t *transport) startSingly(n *node, attempts []*attempt, now time.Duration) {
	for _, a := range attempts {
		a.unblock()
		b := t.start(nil, n, []*attempt{a}, now)
		if !a.lane.isForAcquires() {
			b.singleOf = a.lane
			a.lane.singles = append(a.lane.singles, b)
		}
	}
}

func (b *batch) isStalled(now time.Duration) bool { return now >= b.started+stallTimeout }

func (b *batch) isFull() bool { return len(b.attempts) >= fullBatch }

// paced delays a timeout of the batch while its lane's responses are slow.
func (b *batch) paced(dueAt time.Duration) time.Duration {
	if b.lane == nil {
		return dueAt
	}
	return max(dueAt, b.lane.pace.dueAt(b.started))
}

// abandon aborts a batch that no call waits for. Closing a connection does not take its bytes off the link, so a
// full batch that was sent keeps its place in the lane until it is overdue.
func (b *batch) abandon(now time.Duration) {
	left := b.paced(b.overdueAt) - now
	if b.route == "" || !b.isFull() || left <= 0 || b.transport.closed.Load() {
		b.abort()
		return
	}
	time.AfterFunc(left, func() {
		b.transport.mutex.Lock()
		defer b.transport.unlock()
		if slices.Contains(b.lane.batches, b) {
			b.abandon(b.transport.now())
		}
	})
}

func (b *batch) abort() {
	b.isAborted = true
	b.connection.abort(b)
}

func isDone(a *attempt) bool { return a.isDone }

// encode returns the request for the attempts that are still wanted. The body is nil if there are none.
func (b *batch) encode() (route, secret string, body []byte) {
	route, secret, content := b.markSent()
	if content == nil {
		return "", "", nil
	}
	body, _ = json.Marshal(content) // Strings, integers and booleans cannot fail.
	return route, secret, body
}

// markSent chooses the route for the attempts that are still wanted, and returns their fields or an envelope.
func (b *batch) markSent() (route, secret string, content any) {
	t := b.transport
	t.mutex.Lock()
	defer t.unlock()
	b.attempts = slices.DeleteFunc(b.attempts, isDone)
	if b.live == 0 {
		return "", "", nil
	}
	secret = *t.secret.current.Load()
	now := t.now()
	operations := make([]fields, len(b.attempts))
	for i, a := range b.attempts {
		a.wasSent = true
		a.sent = now
		a.secret = secret
		operations[i] = a.fieldsAt(now)
	}
	first := b.attempts[0]
	// Only the batch route reveals immediately that an acquire is queued.
	if b.lane != nil && (len(b.attempts) > 1 || first.waitUntil > now) {
		b.route = batchRoute
		b.followsResponse = b.node.servesOtherRoutes
		for i, a := range b.attempts {
			operations[i].Op = a.operation
		}
		return b.route, secret, &envelope{b.isPatient, operations}
	}
	b.route = first.operation
	return b.route, secret, &operations[0]
}

// An outcome is the response to a batch, or the error that prevented one.
type outcome struct {
	status     int
	replies    []reply // one for each attempt, or nil if the content is not the API's
	hasResults bool    // The replies are the attempts' own, not copies of one.
	mismatch   string  // why this is the wrong service, if it is
	err        error
}

func (o outcome) isFromAPI() bool {
	if o.replies == nil {
		return false
	}
	return o.status == http.StatusOK || o.status >= http.StatusBadRequest && o.replies[0].isError()
}

// finish passes a response, or the error that prevented one, to the attempts.
func (b *batch) finish(response httpResponse, err error) {
	t := b.transport
	t.mutex.Lock()
	route := b.route
	count := len(b.attempts)
	t.unlock()
	o := outcome{status: response.status, hasResults: route == batchRoute && response.status == http.StatusOK, err: err}
	if route != "" && err == nil {
		o.replies = decode(response.content, count, o.hasResults)
		o.mismatch = t.expects.findMismatch(b.node.endpoint.url, response.header)
	}

	t.mutex.Lock()
	defer t.unlock()
	now := t.now()
	switch {
	case err != nil && b.isAborted:
		o.err = errNoResponse
	case route == "":
	case err != nil:
		o.err = fmt.Errorf("no response to /v1/%s: %w", route, err)
		t.pool.closeIdle()
		b.fallBack(o, now)
	default:
		b.fallBack(o, now)
	}
	if o.hasResults && !b.lane.isForAcquires() && slices.ContainsFunc(o.replies, isUnfinished) {
		b.lane.patientUntil = now + patientPeriod
	}
	if b.lane != nil && b.isFull() && o.isFromAPI() {
		b.lane.pace.record(b.started, now)
	}
	b.deliver(o)
	if l := cmp.Or(b.lane, b.singleOf); l != nil {
		l.remove(b, now)
	}
}

// deliver ends the attempts that are still wanted and have not moved to their own routes.
func (b *batch) deliver(o outcome) {
	for i, a := range b.attempts {
		if a.isDone || a.batch != b {
			continue
		}
		a.isDone = true
		a.status = o.status
		a.err = o.err
		a.mismatch = o.mismatch
		if o.replies != nil {
			a.reply = &o.replies[i]
			if o.hasResults && a.reply.Code != "" {
				a.status = max(a.reply.Status, http.StatusBadRequest)
			}
		}
		a.unblock()
		a.results <- a
	}
	b.live = 0
}
