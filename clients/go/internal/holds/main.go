// Command holds keeps many locks renewed while ticketing-http/tests/many_holds.py kills the leader.
// Usage: holds COUNT
//
// It prints "renewing" once every lock has been renewed. After SIGTERM it keeps the locks for another lease, which
// takes confirmed renewals, and prints the highest number of sockets that it saw. It fails if it loses a lock.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"ticketing"
)

const lease = time.Minute

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func concurrently(count int, step func(int) error) {
	var next atomic.Int64
	var workers sync.WaitGroup
	for range 256 {
		workers.Add(1)
		go func() {
			defer workers.Done()
			for i := int(next.Add(1)); i <= count; i = int(next.Add(1)) {
				check(step(i - 1))
			}
		}()
	}
	workers.Wait()
}

func countSockets(peak *atomic.Int64) {
	for range time.Tick(10 * time.Millisecond) {
		descriptors, _ := filepath.Glob("/proc/self/fd/*")
		var count int64
		for _, descriptor := range descriptors {
			if target, _ := os.Readlink(descriptor); strings.HasPrefix(target, "socket:") {
				count++
			}
		}
		peak.Store(max(peak.Load(), count))
	}
}

func main() {
	count, err := strconv.Atoi(os.Args[len(os.Args)-1])
	check(err)
	ctx := context.Background()
	killed, stop := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer stop()
	client, err := ticketing.New(ticketing.ConfigFromEnv())
	check(err)
	defer client.Close()

	tickets := make([]*ticketing.Ticket, count)
	options := ticketing.Options{Lease: lease, Wait: lease}
	concurrently(count, func(i int) (err error) {
		tickets[i], err = client.Acquire(ctx, fmt.Sprint("hold/", i), options)
		return err
	})
	// A slow acquire becomes a long poll, whose connection then stays idle for 30 s.
	time.Sleep(35 * time.Second)
	var sockets atomic.Int64
	go countSockets(&sockets)
	fmt.Println("renewing")
	<-killed.Done()
	time.Sleep(lease)
	fmt.Println(sockets.Load())
	concurrently(count, func(i int) error { return tickets[i].Release(ctx) })
}
