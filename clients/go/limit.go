package ticketing

import (
	"context"
	"time"
)

// A limit ends requests after a timeout, or when the client closes. A pause of the process must not use up the
// timeout while a response waits to be read, so the last part consists of three steps that start one after
// another. Unlike a context, a limit needs no timer or channel of its own.
type limit struct {
	closing   <-chan struct{} // nil for a request that outlives the client
	stepEnd   time.Time
	step      time.Duration
	stepsLeft int
}

func newLimit(timeout time.Duration, closing <-chan struct{}) *limit {
	step := min(timeout/4, 500*time.Millisecond)
	return &limit{closing: closing, stepEnd: time.Now().Add(timeout - 3*step), step: step, stepsLeft: 3}
}

// untilCheck returns the time after which to call isReached again.
func (l *limit) untilCheck() time.Duration { return time.Until(l.stepEnd) }

func (l *limit) isReached() bool {
	select {
	case <-l.closing:
		return true
	default:
	}
	if l.untilCheck() > 0 {
		return false
	}
	if l.stepsLeft == 0 {
		return true
	}
	l.stepEnd = time.Now().Add(l.step)
	l.stepsLeft--
	return false
}

// await returns when the tasks have finished or the limit is reached.
func (l *limit) await(tasks []task) {
	for len(tasks) > 0 && !l.isReached() {
		select {
		case <-tasks[0]:
			tasks = tasks[1:]
		case <-l.closing:
		case <-time.After(l.untilCheck()):
		}
	}
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
