//go:build !linux && go1.25

package ticketing

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestClockCountsSuspensionsAndNeverStepsBack(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct{ monotonic, wall, want time.Duration }{
		"running":             {s, s, s},
		"wall clock set back": {s, -60 * s, s},
		"suspended":           {s, 60 * s, 60 * s},
		"monotonic restarted": {-60 * s, s / 2, s / 2},
		"both stepped back":   {-s, -60 * s, 0},
	} {
		if got := clockStep(c.monotonic, c.wall); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestSimulatedTimeDoesNotAdvanceOtherClocks(t *testing.T) {
	now := newClock()
	synctest.Test(t, func(*testing.T) { newClock()() })
	if elapsed := now(); elapsed > time.Hour {
		t.Fatalf("the clock advanced by %v", elapsed)
	}
}
