package ticketing

import (
	"slices"
	"time"
)

const (
	maxOperations = 256
	maxBatchSize  = 14_000 // leaves HAProxy room to resend the request
	envelopeSize  = len(`{"patient":true,"operations":[]}`)
	fullBatch     = 16 // operations, which are worth an exchange without waiting for the one in flight
	stallTimeout  = 100 * time.Millisecond
	maxFlights    = 8 // of one lane
	spareFlights  = 2 // of maxFlights, for nodes without a flight

	// batchTimeout is how long a server lets a batch wait for a commit, unless the batch is patient.
	batchTimeout = 900 * time.Millisecond
	// patientPeriod is how long batches wait for slow commits after one left an operation unfinished.
	patientPeriod = time.Minute
)

// A lane sends a lone attempt immediately, and batches those that accumulate behind a flight. The transport's
// mutex guards it.
type lane struct {
	transport *transport
	fresh     []*attempt   // first attempts, which can go to any node
	retries   [][]*attempt // by node
	flights   []*flight
	blocked   map[string]int // keys of the first attempts in flight, which later acquires must not overtake
	hasTimer  bool

	patientUntil time.Duration // always 0 for acquires
}

func newLane(t *transport) *lane {
	return &lane{transport: t, retries: make([][]*attempt, len(t.urls)), blocked: map[string]int{}}
}

// submit queues or sends an attempt. If it replaces one that timed out, that one no longer blocks its keys.
func (t *transport) submit(a, previous *attempt, now time.Duration) {
	t.mutex.Lock()
	defer t.unlock()
	switch l := a.lane; {
	case l == nil:
		t.start(nil, a.node, []*attempt{a}, now)
	case previous != nil:
		previous.unblock()
		a.keys, l.retries[a.node] = nil, append(l.retries[a.node], a)
		l.drain(now)
	default:
		if l.fresh = append(l.fresh, a); !hasAny(l.blocked, a.keys) {
			l.drain(now)
		}
	}
}

// withdraw gives up an attempt whose result was not received, and reports whether it may have been executed.
func (t *transport) withdraw(a *attempt) (inDoubt bool) {
	t.mutex.Lock()
	defer t.unlock()
	if f := a.flight; !a.isDone && f != nil {
		if f.live--; f.live == 0 {
			f.abort()
		}
	}
	if a.isDone = true; a.isBlocking {
		a.unblock()
		a.lane.drain(t.now())
	}
	return a.wasResent || a.wasSent && (a.reply == nil || !a.reply.Definite)
}

// progress returns the node of an attempt, and when it times out. Time in the lane does not count.
func (t *transport) progress(a *attempt, now time.Duration) (node int, dueAt time.Duration) {
	t.mutex.Lock()
	defer t.unlock()
	if a.flight != nil {
		now = a.flight.started
	}
	return a.node, now + a.timeout
}

// drain starts as many flights as it may.
func (l *lane) drain(now time.Duration) {
	t, chosen, left := l.transport, l.chooseNode(now), 0
	for node := range t.urls {
		queues := []*[]*attempt{&l.retries[node], &l.fresh}
		if node != chosen {
			queues = queues[:1]
		}
		for {
			waiting := 0
			for _, queue := range queues {
				waiting += len(*queue)
			}
			var batch []*attempt
			isUnbatched := now < t.unbatchedUntil[node]
			if waiting > 0 && (isUnbatched || l.makeRoom(node, waiting, now)) {
				batch = l.take(queues, waiting)
			}
			if len(batch) == 0 {
				left += waiting
				break
			}
			if isUnbatched {
				t.startSingly(node, batch, now)
			} else {
				l.flights = append(l.flights, t.start(l, node, batch, now))
			}
		}
	}
	if left > 0 && !l.hasTimer {
		l.drainLater(now)
	}
}

// drainLater drains when the next flight stalls.
func (l *lane) drainLater(now time.Duration) {
	delay := stallTimeout
	for _, f := range l.flights {
		if left := f.started + stallTimeout - now; left > 0 {
			delay = min(delay, left)
		}
	}
	l.hasTimer = true
	time.AfterFunc(delay, func() {
		l.transport.mutex.Lock()
		defer l.transport.unlock()
		l.hasTimer = false
		l.drain(l.transport.now())
	})
}

// chooseNode returns the first node, from the preferred one, that has no stalled flight.
func (l *lane) chooseNode(now time.Duration) int {
	preferred := int(l.transport.preferred.Load())
	for step := range l.retries {
		node := (preferred + step) % len(l.retries)
		hasStalled := func(f *flight) bool { return f.node == node && now >= f.started+stallTimeout }
		if !slices.ContainsFunc(l.flights, hasStalled) {
			return node
		}
	}
	return preferred
}

// isSlow reports whether commits may outlast a batch that is not patient. A short lease leaves no time to find
// that out from a failed batch, so a late flight also counts.
func (l *lane) isSlow(now time.Duration) bool {
	isLate := len(l.flights) > 0 && now >= l.flights[0].started+batchTimeout
	return now < l.patientUntil || isLate && l == l.transport.holds
}

// makeRoom reports whether a flight to node may start. At the limit it aborts an overdue flight, whose end
// drains the lane again. The older half stay, so that a cluster that is only slow can still respond.
func (l *lane) makeRoom(node, waiting int, now time.Duration) bool {
	limit := maxFlights
	for _, f := range l.flights {
		if f.node != node {
			continue
		}
		if now < f.started+stallTimeout && waiting < fullBatch && !f.isAborted {
			return false
		}
		limit = maxFlights - spareFlights
	}
	if len(l.flights) < limit {
		return true
	}
	young := l.flights[limit/2:]
	if i := slices.IndexFunc(young, func(f *flight) bool { return now >= f.overdueAt }); i >= 0 {
		young[i].abort()
	}
	return false
}

// take removes a batch from the front of the queues. It skips acquires that would overtake an earlier one.
func (l *lane) take(queues []*[]*attempt, waiting int) []*attempt {
	batch, size, skipped := make([]*attempt, 0, min(waiting, maxOperations)), envelopeSize, map[string]int{}
	for _, queue := range queues {
		var kept []*attempt
		rest := *queue
		for ; len(rest) > 0 && len(batch) < maxOperations; rest = rest[1:] {
			a := rest[0]
			if a.isDone {
				continue
			}
			if hasAny(l.blocked, a.keys) || hasAny(skipped, a.keys) {
				kept = append(kept, a)
				add(skipped, a.keys, 1)
				continue
			}
			if size += a.size(); size > maxBatchSize && len(batch) > 0 {
				break
			}
			batch = append(batch, a)
		}
		removed := len(*queue) - len(rest) - len(kept)
		clear((*queue)[:removed])
		*queue = (*queue)[removed:]
		copy(*queue, kept)
	}
	for _, a := range batch {
		a.isBlocking = a.keys != nil
		add(l.blocked, a.keys, 1)
	}
	return batch
}

// size is an upper bound for the attempt's part of a batch.
func (a *attempt) size() int { return len(a.fields) + len(`{"op":"acquire","wait":65535},`) }

// unblock lets later acquires of the attempt's keys go.
func (a *attempt) unblock() {
	if a.isBlocking {
		a.isBlocking = false
		add(a.lane.blocked, a.keys, -1)
	}
}

func add(counts map[string]int, keys []string, step int) {
	for _, key := range keys {
		if count := counts[key] + step; count == 0 {
			delete(counts, key)
		} else {
			counts[key] = count
		}
	}
}

func hasAny(counts map[string]int, keys []string) bool {
	return slices.ContainsFunc(keys, func(key string) bool { return counts[key] > 0 })
}
