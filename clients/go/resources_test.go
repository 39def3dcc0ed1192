package ticketing

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"sync/atomic"
	"testing"
	"time"
)

// grantingServer grants every request over real sockets, and counts its open connections.
func grantingServer(t *testing.T) (Config, *atomic.Int64) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var request reply
		if err := json.NewDecoder(r.Body).Decode(&request); err == nil {
			fmt.Fprintf(w, `{"token": 7, "request_id": %q, "waited": 0, "valid_for": 30, "released": true}`, request.RequestID)
		}
	}))
	var open atomic.Int64
	server.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		open.Add(map[http.ConnState]int64{http.StateNew: 1, http.StateClosed: -1}[state])
	}
	server.Start()
	t.Cleanup(server.Close)
	return Config{URLs: []string{server.URL}}, &open
}

func TestClosedClientsKeepNoSocketsOrGoroutines(t *testing.T) {
	config, open := grantingServer(t)
	config.Logger = slog.New(slog.NewTextHandler(io.Discard, nil))
	before := runtime.NumGoroutine()
	for range 1000 {
		client, _ := New(config)
		ticket, err := client.Acquire(context.Background(), "k", Options{})
		if err != nil {
			t.Fatal(err)
		}
		client.Close()
		if err := ticket.Release(context.Background()); !errors.Is(err, ErrClosed) {
			t.Fatal(err)
		}
	}
	// The limit is below the 30 s after which idle connections close anyway.
	for start := time.Now(); open.Load() > 0 || runtime.NumGoroutine() > before; time.Sleep(time.Millisecond) {
		if time.Since(start) > 20*time.Second {
			t.Fatalf("%d sockets and %d goroutines remain", open.Load(), runtime.NumGoroutine()-before)
		}
	}
}

func TestCallsAndListenersRetainNoMemory(t *testing.T) {
	config, _ := grantingServer(t)
	client, _ := New(config)
	defer client.Close()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	held, err := client.Acquire(ctx, "held", Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = held.Release(ctx) }()
	const calls = 500
	objectsAfterCalls := func(round int) int {
		for call := range calls {
			err := client.WithLock(held.Context(), fmt.Sprint(round, "/", call), Options{},
				func(context.Context, *Ticket) error { return held.Err() })
			if err != nil {
				t.Fatal(err)
			}
		}
		var stats runtime.MemStats
		runtime.GC()
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int(stats.HeapObjects)
	}
	if before, after := objectsAfterCalls(1), objectsAfterCalls(2); after-before >= calls {
		t.Fatalf("%d calls retained %d objects", calls, after-before)
	}
}
