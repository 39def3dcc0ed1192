package ticketing

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"time"
)

const (
	// unbatchedPeriod is the time until a node that refused a batch gets another.
	unbatchedPeriod = time.Minute
	// probeThreshold is the number of ambiguous failures in a row from which another route is tried.
	probeThreshold = 2
)

// ambiguousStatuses come from a proxy that denies a route, but also from one whose backends are down.
var ambiguousStatuses = []int{
	http.StatusOK, http.StatusRequestTimeout, http.StatusTooManyRequests, http.StatusInternalServerError,
	http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout,
}

// fallBack moves attempts to their own routes if the node may have refused the batch, as HB-3 of
// conformance/HTTP.md specifies. The caller holds the mutex.
func (b *batch) fallBack(o outcome, now time.Duration) {
	n := b.node
	isAmbiguous := o.err != nil || slices.Contains(ambiguousStatuses, o.status)
	isRepeated := b.followsResponse && n.servesOtherRoutes
	switch {
	case b.route != batchRoute:
		if o.isFromAPI() && n.ambiguousFailures >= probeThreshold {
			n.servesOtherRoutes = true
		}
	case o.status == http.StatusNotFound || o.status == http.StatusMethodNotAllowed:
		b.handleRefusal(o, now)
	case o.isFromAPI():
		n.ambiguousFailures = 0
		n.servesOtherRoutes = false
	case isAmbiguous && !isRepeated:
		n.ambiguousFailures++
		if n.ambiguousFailures >= probeThreshold {
			b.resend(1, now)
		}
	default:
		b.handleRefusal(o, now)
	}
}

func (b *batch) handleRefusal(o outcome, now time.Duration) {
	n := b.node
	// A server that is merely old needs no warning.
	if !o.isFromAPI() && now >= n.unbatchedUntil {
		cause := cmp.Or(o.err, unexpectedResponse(b.route, o.status))
		b.transport.warn("sending single requests for a minute; allow /v1/batch in the proxy", fmt.Errorf("%v: %w", n, cause))
	}
	n.unbatchedUntil = now + unbatchedPeriod
	b.resend(len(b.attempts), now)
}

// resend repeats up to count attempts on their own routes.
func (b *batch) resend(count int, now time.Duration) {
	live := slices.DeleteFunc(slices.Clone(b.attempts), isDone)
	live = live[:min(count, len(live))]
	for _, a := range live {
		a.wasSent = false
		a.wasResent = true
	}
	b.transport.startSingly(b.node, live, now)
}
