//go:build !linux

package ticketing

import (
	"sync"
	"time"
)

// newClock returns a clock that follows Go's monotonic one, which is mach_absolute_time on Apple systems. Each
// client has its own, so that one in the simulated time of testing/synctest cannot advance the others.
func newClock() func() time.Duration {
	var mutex sync.Mutex
	var elapsed time.Duration
	last := time.Now()
	return func() time.Duration {
		mutex.Lock()
		defer mutex.Unlock()
		reading := time.Now()
		elapsed += clockStep(reading.Sub(last), reading.Round(0).Sub(last.Round(0)))
		last = reading
		return elapsed
	}
}

// clockStep returns the time between two readings. The monotonic clock may stop while the host is suspended, or
// even restart, and the wall clock then counts instead.
func clockStep(monotonic, wall time.Duration) time.Duration {
	if monotonic < 0 || wall > monotonic+time.Second {
		return max(wall, 0)
	}
	return monotonic
}
