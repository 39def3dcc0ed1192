package ticketing

import (
	"maps"
	"slices"
	"sync"
	"time"
)

// maxTimerLag is how much of [timerMargin] short suspensions of the host may use up.
const maxTimerLag = 10 * time.Millisecond

// A ticketSet holds the tickets whose holds a client renews. Timers stop while the host is suspended, so the set
// compares the two clocks every second, and resets the tickets' timers if the clocks have diverged.
type ticketSet struct {
	mutex    sync.Mutex
	tickets  map[*Ticket]struct{}
	hasTimer bool
	onEmpty  func() // see whenEmpty
}

// add takes a ticket whose timer is about to be set.
func (s *ticketSet) add(t *Ticket, now time.Duration) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.tickets[t] = struct{}{}
	if !s.hasTimer {
		s.hasTimer = true
		s.watch(t.client.transport.now, time.Now().Add(-now))
	}
}

func (s *ticketSet) remove(t *Ticket) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	delete(s.tickets, t)
	if s.onEmpty != nil && len(s.tickets) == 0 {
		go s.onEmpty() // The caller holds the ticket's mutex.
		s.onEmpty = nil
	}
}

// whenEmpty calls action now if the set is empty, and otherwise once it is. It replaces an earlier action.
func (s *ticketSet) whenEmpty(action func()) {
	s.mutex.Lock()
	isEmpty := len(s.tickets) == 0
	if !isEmpty {
		s.onEmpty = action
	}
	s.mutex.Unlock()
	if isEmpty {
		action()
	}
}

// watch continues until the set is empty. origin is the time, on the timers' clock, at which now was 0.
func (s *ticketSet) watch(now func() time.Duration, origin time.Time) {
	time.AfterFunc(time.Second, func() {
		latest := time.Now().Add(-now())
		if latest.Sub(origin).Abs() > maxTimerLag {
			origin = latest
			s.wakeAll()
		}
		s.mutex.Lock()
		defer s.mutex.Unlock()
		s.hasTimer = len(s.tickets) > 0
		if s.hasTimer {
			s.watch(now, origin)
		}
	})
}

func (s *ticketSet) all() []*Ticket {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return slices.Collect(maps.Keys(s.tickets))
}

func (s *ticketSet) wakeAll() {
	for _, t := range s.all() {
		t.wake()
	}
}
