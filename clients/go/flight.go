package ticketing

import (
	"net/http"
	"slices"
	"time"
)

// batchProbeInterval is the time until a node without the batch route gets another batch.
const batchProbeInterval = time.Minute

// A flight is one HTTP exchange, with one attempt or a batch of them. The transport's mutex guards it.
type flight struct {
	transport  *transport
	lane       *lane // nil if the flight is never a batch
	node       int
	connection connection
	attempts   []*attempt
	live       int // attempts that are not done
	started    time.Duration
	overdueAt  time.Duration // when a full lane may abort it

	isSent, isBatch, isPatient, isAborted bool
}

// start reserves a connection for attempts. The caller holds the mutex, and sends the flight by unlocking.
func (t *transport) start(l *lane, node int, attempts []*attempt, now time.Duration) *flight {
	f := &flight{
		transport: t, lane: l, node: node, attempts: attempts, live: len(attempts), started: now, overdueAt: never,
	}
	for _, a := range attempts {
		a.flight, a.node, f.overdueAt = f, node, min(f.overdueAt, now+a.timeout)
	}
	if f.isPatient = l != nil && l.isSlow(now); f.isPatient {
		f.overdueAt = max(f.overdueAt, now+responseTimeout)
	}
	f.connection = t.pool.reserve(f)
	t.unsent = append(t.unsent, f)
	return f
}

// startSingly gives each attempt that is not done its own flight, outside its lane.
func (t *transport) startSingly(node int, attempts []*attempt, now time.Duration) {
	for _, a := range attempts {
		if a.unblock(); !a.isDone {
			t.start(nil, node, []*attempt{a}, now)
		}
	}
}

// unlock releases the mutex, and then sends the flights that were started under it.
func (t *transport) unlock() {
	unsent := t.unsent
	t.unsent = nil
	t.mutex.Unlock()
	for _, f := range unsent {
		f.connection.send(f)
	}
}

func (f *flight) abort() {
	f.isAborted = true
	f.connection.abort(f)
}

// encode returns the request for the attempts that are still wanted. The body is nil if there are none.
func (f *flight) encode() (route, secret string, body []byte) {
	t := f.transport
	t.mutex.Lock()
	defer t.unlock()
	if f.attempts = slices.DeleteFunc(f.attempts, func(a *attempt) bool { return a.isDone }); f.live == 0 {
		return "", "", nil
	}
	secret, now, size := *t.secret.Load(), t.now(), 0
	for _, a := range f.attempts {
		a.wasSent, a.sent, a.secret = true, now, secret
		size += a.size()
	}
	// Only a batch reveals immediately that an acquire is queued.
	first := f.attempts[0]
	f.isSent, f.isBatch = true, f.lane != nil && (len(f.attempts) > 1 || first.waitUntil > now)
	if body = make([]byte, 0, size+envelopeSize); !f.isBatch {
		body = first.appendTo(body, now)
		body[0] = '{'
		return first.operation, secret, body
	}
	if body = append(body, '{'); f.isPatient {
		body = append(body, `"patient":true,`...)
	}
	body = append(body, `"operations":[`...)
	for _, a := range f.attempts {
		body = append(append(append(body, `{"op":"`...), a.operation...), '"')
		body = append(a.appendTo(body, now), ',')
	}
	return "batch", secret, append(body[:len(body)-1], "]}"...)
}

// appendTo appends the attempt's fields and the end of their object.
func (a *attempt) appendTo(body fields, now time.Duration) []byte {
	if body = append(body, a.fields...); a.operation == "acquire" {
		// Each copy replaces the wait of the previous one, so a longer wait keeps its position.
		body = body.seconds("wait", min(a.waitUntil-now, MaxWait))
	}
	return append(body, '}')
}

func isUnfinished(r reply) bool { return r.Code != "" && !r.Definite }

// finish passes a response, or the error that prevented one, to the attempts.
func (f *flight) finish(status int, content []byte, err error) {
	t := f.transport
	t.mutex.Lock()
	wasSent, isBatch, count := f.isSent, f.isBatch, len(f.attempts)
	t.unlock()
	var replies []reply
	if wasSent && err == nil {
		replies = decode(content, count, isBatch && status == http.StatusOK)
	}

	t.mutex.Lock()
	defer t.unlock()
	now := t.now()
	if err != nil && f.isAborted {
		err = errNoResponse
	} else if err != nil && f.isSent {
		t.pool.closeIdle()
	}
	if isBatch && status == http.StatusOK && f.lane == t.holds && slices.ContainsFunc(replies, isUnfinished) {
		f.lane.patientUntil = now + patientPeriod
	}
	if isBatch && (status == http.StatusNotFound || status == http.StatusMethodNotAllowed) {
		t.unbatchedUntil[f.node] = now + batchProbeInterval
		for _, a := range f.attempts {
			// A proxy may have sent the batch to a newer node first.
			a.wasSent, a.wasResent = false, true
		}
		t.startSingly(f.node, f.attempts, now)
	} else {
		for i, a := range f.attempts {
			if a.isDone {
				continue
			}
			if a.status, a.err, a.isDone = status, err, true; replies != nil {
				a.reply = &replies[i]
			}
			if isBatch && status == http.StatusOK && a.reply != nil && a.reply.Code != "" {
				a.status = max(a.reply.Status, http.StatusBadRequest)
			}
			a.unblock()
			a.results <- a
		}
	}
	if f.live = 0; f.lane != nil {
		f.lane.flights = slices.DeleteFunc(f.lane.flights, func(other *flight) bool { return other == f })
		f.lane.drain(now)
	}
}
