package ticketing

import (
	"context"
	"time"
)

// withTimeout returns a context that ends after a timeout. A pause of the process must not use up the timeout
// while a response waits to be read, so the last part consists of three timers that start one after another.
func withTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	step := min(timeout/4, 500*time.Millisecond)
	timer := time.AfterFunc(timeout-3*step, func() {
		for range 3 {
			sleep(ctx, step)
		}
		cancel()
	})
	return ctx, func() { timer.Stop(); cancel() }
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
