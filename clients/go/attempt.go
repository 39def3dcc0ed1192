package ticketing

import (
	"fmt"
	"net/http"
	"time"
)

// A message is the content of an attempt.
type message struct {
	fields  *fields
	timeout time.Duration // after which to try another node
	lane    *lane         // nil for an attempt that is never batched

	// These are for an acquire.
	keys      []string      // to queue for in call order
	waitUntil time.Duration // gives the wait when the attempt is sent
	follows   *reply        // a still_waiting, whose node keeps the place
}

// An attempt is one copy of a call. The transport's mutex guards it until it is sent to results.
type attempt struct {
	message
	operation string
	results   chan<- *attempt
	node      *node
	batch     *batch // nil while the attempt waits in its lane

	sent   time.Duration
	secret string
	status int
	reply  *reply
	err    error
	// mismatch tells why the reply is from the wrong service, if it is.
	mismatch string

	isBlocking bool // Its keys are counted in lane.blocked.
	isDone     bool // It has a result or was withdrawn.
	wasSent    bool
	wasResent  bool // It was in a batch that a proxy may have passed on, and then took its own route.
}

// fieldsAt returns the fields to send now.
func (a *attempt) fieldsAt(now time.Duration) fields {
	body := *a.fields
	if a.operation == "acquire" {
		// Each attempt replaces the wait of the previous one, so a longer wait keeps its position.
		wait := seconds(min(a.waitUntil-now, MaxWait))
		body.Wait = &wait
	}
	return body
}

// unblock lets later acquires of the attempt's keys go.
func (a *attempt) unblock() {
	if a.isBlocking {
		a.isBlocking = false
		a.lane.blocked.add(a.keys, -1)
	}
}

// classify leaves a.reply for a success, a.err for a failure, and both for a definite error. It reports whether
// a failed attempt may have been executed.
func (t *transport) classify(a *attempt, isComplete func(*reply) bool) (inDoubt bool) {
	r := a.reply
	switch {
	case a.err != nil:
		return a.wasSent
	case r != nil && a.mismatch != "" && (a.operation == "acquire" || a.operation == "watch"):
		// The other operations concern an earlier acquire, and must be able to cancel it.
		inDoubt = !r.isDefinite()
		*r = reply{Code: wrongService, Detail: a.mismatch}
		a.status = http.StatusMisdirectedRequest
		a.err = r.err()
	case r != nil && a.status == http.StatusOK && r.Code == "" && isComplete(r):
	case r == nil || a.status < http.StatusBadRequest || !r.isError():
		a.reply = nil
		a.err = unexpectedResponse(a.batch.route, a.status)
		return true
	case r.Code == "still_waiting" && a.operation == "acquire":
	case r.isDefinite():
		a.err = r.err()
	default:
		a.reply = nil
		a.err = r.err()
		inDoubt = true
	}
	r.sent = a.sent
	r.node = a.node
	t.reached.Store(true)
	if a.err == nil {
		t.secret.accepted.Store(true)
	}
	return inDoubt
}

func unexpectedResponse(route string, status int) error {
	return fmt.Errorf("unexpected response to /v1/%s with HTTP status %d", route, status)
}
