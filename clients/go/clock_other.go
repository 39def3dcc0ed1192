//go:build !linux

package ticketing

import (
	"sync"
	"time"
)

var (
	clockMutex  sync.Mutex
	lastReading = time.Now()
	elapsed     time.Duration
)

// now reads Go's monotonic clock, which is mach_absolute_time on Apple systems.
func now() time.Duration {
	clockMutex.Lock()
	defer clockMutex.Unlock()
	reading := time.Now()
	elapsed += clockStep(reading.Sub(lastReading), reading.Round(0).Sub(lastReading.Round(0)))
	lastReading = reading
	return elapsed
}

// clockStep returns the time between two readings. The monotonic clock may stop while the host is suspended, or
// even restart, and the wall clock then counts instead.
func clockStep(monotonic, wall time.Duration) time.Duration {
	if monotonic < 0 || wall > monotonic+time.Second {
		return max(wall, 0)
	}
	return monotonic
}
