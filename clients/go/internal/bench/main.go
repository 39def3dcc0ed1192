// Command bench is the Go load generator of ticketing-cli/benches/performance.py. Usage: bench SYSTEM ADDRESS
//
// For each line "TASKS SECONDS" of its input, it prints the rate of operations, and its own CPU time per
// operation. Any failed request ends it. CPUPROFILE names a file for a profile.
package main

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"runtime/pprof"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// A system prepares a key, and returns a function that locks and unlocks it once.
type system func(key string) func()

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func randomText() string {
	var bytes [8]byte
	_, err := rand.Read(bytes[:])
	check(err)
	return hex.EncodeToString(bytes[:])
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func measure(prepare system, tasks int, duration time.Duration) {
	var ready, done sync.WaitGroup
	var count atomic.Int64
	var start time.Time
	started := make(chan struct{})
	for task := 0; task < tasks; task++ {
		ready.Add(1)
		done.Add(1)
		go func() {
			defer done.Done()
			// The key is new, so that etcd scans no old tombstones.
			lockAndUnlock := prepare(randomText())
			lockAndUnlock()
			ready.Done()
			<-started
			for isDue := true; isDue; isDue = time.Since(start) < duration {
				lockAndUnlock()
				count.Add(1)
			}
		}()
	}
	ready.Wait()
	cpu := cpuTime()
	start = time.Now()
	close(started)
	done.Wait()
	pairs := float64(count.Load())
	rate := pairs / time.Since(start).Seconds()
	micros := float64((cpuTime() - cpu).Microseconds()) / pairs
	fmt.Printf("{\"rate\": %.1f, \"cpu_us\": %.2f}\n", rate, micros)
}

func main() {
	if len(os.Args) != 3 || systems[os.Args[1]] == nil {
		log.Fatal("usage: bench SYSTEM ADDRESS")
	}
	if path := os.Getenv("CPUPROFILE"); path != "" {
		file, err := os.Create(path)
		check(err)
		check(pprof.StartCPUProfile(file))
		defer pprof.StopCPUProfile()
	}
	prepare := systems[os.Args[1]](os.Args[2])
	for {
		var tasks int
		var seconds float64
		_, err := fmt.Scanln(&tasks, &seconds)
		if errors.Is(err, io.EOF) {
			return
		}
		check(err)
		measure(prepare, tasks, time.Duration(seconds*float64(time.Second)))
	}
}
