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

// now reads the monotonic clock. That clock may stop while the host is suspended, so a forward jump of the
// wall clock also counts as elapsed time.
func now() time.Duration {
	clockMutex.Lock()
	defer clockMutex.Unlock()
	reading := time.Now()
	step := reading.Sub(lastReading)
	if wall := reading.Round(0).Sub(lastReading.Round(0)); wall > step+time.Second {
		step = wall
	}
	lastReading, elapsed = reading, elapsed+step
	return elapsed
}
