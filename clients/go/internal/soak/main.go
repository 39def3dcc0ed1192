// Command soak checks scoped calls while clients/soak.py restarts the server and breaks holds. Usage: soak CALLS
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"ticketing"
)

const (
	lease = 2 * time.Second
	// heapTolerance covers the runtime's caches of goroutines, timers and JSON types.
	heapTolerance = 512 << 10
)

var (
	errWork = errors.New("the work failed")
	waits   = []time.Duration{0, 20 * time.Millisecond, 3 * time.Second, ticketing.WaitForever}

	mutex  sync.Mutex // guards latest, tally and supersededAt
	latest = map[string]*hold{}
	tally  = map[string]int{}
)

// A hold records what the work of one call saw.
type hold struct {
	ctx          context.Context
	token        uint64
	supersededAt time.Time
	isLost       bool
	err          error
}

func (h *hold) begin(key string) {
	mutex.Lock()
	defer mutex.Unlock()
	other := latest[key]
	if other != nil && other.token > h.token {
		h.supersededAt = time.Now()
		return
	}
	latest[key] = h
	if other != nil {
		other.supersededAt = time.Now()
	}
}

// isOverdue reports whether another call was granted the key so long ago that this hold must have ended.
func (h *hold) isOverdue() bool {
	mutex.Lock()
	defer mutex.Unlock()
	return !h.supersededAt.IsZero() && time.Since(h.supersededAt) > lease
}

func (h *hold) workLong() {
	isEndless := rand.N(2) == 0
	for start := time.Now(); h.ctx.Err() == nil && (isEndless || time.Since(start) < lease*3/2); {
		wasOverdue := h.isOverdue()
		time.Sleep(50 * time.Millisecond)
		check(h.ctx.Err() != nil || !wasOverdue, "work was not signalled after its hold ended")
	}
}

func check(condition bool, message ...any) {
	if !condition {
		log.Fatal(message...)
	}
}

func call(client *ticketing.Client) string {
	caller, cancel := context.WithCancel(context.Background())
	defer cancel()
	key := fmt.Sprint("soak/", rand.N(16))
	stage := rand.N(20)
	h := &hold{}
	if stage == 0 {
		cancel()
	} else if stage < 4 {
		time.AfterFunc(rand.N(10*time.Millisecond), cancel)
	}
	options := ticketing.Options{Wait: waits[rand.N(len(waits))], Lease: lease}
	err := client.WithLock(caller, key, options, func(ctx context.Context, ticket *ticketing.Ticket) error {
		h.ctx = ctx
		h.token = ticket.Token()
		h.begin(key)
		if stage == 4 {
			cancel()
			check(ctx.Err() != nil, "cancelled work was not signalled")
		}
		time.Sleep(rand.N(2 * time.Millisecond))
		if rand.N(200) == 0 {
			h.workLong()
		}
		isOverdue := h.isOverdue()
		h.isLost = ticket.Remaining() == 0 || isOverdue
		check(ctx.Err() != nil || !h.isLost, "work was not signalled after its hold ended")
		h.err = ctx.Err()
		if rand.N(10) == 0 {
			h.err = errWork
		}
		return h.err
	})
	check(h.ctx == nil || h.ctx.Err() != nil, "stragglers were not signalled")
	check(errors.Is(err, errWork) == errors.Is(h.err, errWork), "the work's error was dropped: ", err)
	if errors.Is(err, ticketing.ErrLost) {
		return "lost"
	}
	check(!h.isLost, "a loss was not reported: ", err)
	check(h.ctx == nil || errors.Is(err, h.err), "the work's result was replaced: ", err)
	switch {
	case err == nil:
		return "succeeded"
	case errors.Is(err, errWork):
		return "failed"
	case errors.Is(err, context.Canceled) && caller.Err() != nil:
		return "cancelled"
	}
	check(errors.Is(err, ticketing.ErrLocked) || errors.Is(err, ticketing.ErrUnavailable) ||
		errors.Is(err, ticketing.ErrIndeterminate) || errors.Is(err, ticketing.ErrInsufficientLease),
		"unexpected error: ", err)
	return "refused"
}

// A usage counts goroutines instead of threads, which the runtime keeps for reuse.
type usage struct{ goroutines, sockets, heap int }

func measure() usage {
	var stats runtime.MemStats
	runtime.GC()
	runtime.GC()
	runtime.ReadMemStats(&stats)
	u := usage{goroutines: runtime.NumGoroutine(), heap: int(stats.HeapAlloc)}
	descriptors, _ := filepath.Glob("/proc/self/fd/*")
	check(len(descriptors) > 0, "cannot list /proc/self/fd")
	for _, descriptor := range descriptors {
		if target, _ := os.Readlink(descriptor); strings.HasPrefix(target, "socket:") {
			u.sockets++
		}
	}
	return u
}

func main() {
	calls, err := strconv.ParseInt(os.Args[len(os.Args)-1], 10, 64)
	check(err == nil, "usage: soak CALLS")
	before := measure()
	client, err := ticketing.New(ticketing.ConfigFromEnv())
	check(err == nil, err)
	var started atomic.Int64
	var workers sync.WaitGroup
	for range 32 {
		workers.Add(1)
		go func() {
			defer workers.Done()
			for started.Add(1) <= calls {
				result := call(client)
				mutex.Lock()
				tally[result]++
				mutex.Unlock()
			}
		}()
	}
	workers.Wait()
	fmt.Println("idle")
	bufio.NewScanner(os.Stdin).Scan()
	client.Close()

	after := measure()
	for start := time.Now(); after.goroutines > before.goroutines || after.sockets > before.sockets ||
		after.heap > before.heap+heapTolerance; after = measure() {
		check(time.Since(start) < 10*time.Second, fmt.Sprintf("leak: %+v before, %+v after", before, after))
		time.Sleep(100 * time.Millisecond)
	}
	runtime.KeepAlive(client)
	for _, result := range []string{"succeeded", "cancelled", "failed", "lost"} {
		check(tally[result] > 0, "no call ", result, ": ", tally)
	}
	fmt.Printf("%v; %+v before, %+v after\n", tally, before, after)
}
