// Command bench is the load generator of `performance.py --only go`. It locks and unlocks through this client
// or through etcd's HTTP lock API, with two requests on either system. Any failed request ends it.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"ticketing"
)

// A system prepares a key, and returns a function that locks and unlocks it.
type system func(key string) func()

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func ticketingAt(url string) system {
	client, err := ticketing.New(ticketing.Config{URLs: []string{url}})
	check(err)
	return func(key string) func() {
		return func() {
			ticket, err := client.Acquire(context.Background(), key, ticketing.Options{Wait: 10 * time.Second})
			check(err)
			check(ticket.Release(context.Background()))
		}
	}
}

func etcdAt(url string) system {
	client := http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 256, DisableCompression: true}}
	post := func(path string, body map[string]string) (reply struct{ ID, Key string }) {
		encoded, err := json.Marshal(body)
		check(err)
		response, err := client.Post(url+path, "application/json", bytes.NewReader(encoded))
		check(err)
		content, err := io.ReadAll(response.Body)
		check(err)
		check(response.Body.Close())
		if response.StatusCode != http.StatusOK {
			log.Fatalf("%s: %s: %s", path, response.Status, content)
		}
		check(json.Unmarshal(content, &reply))
		return reply
	}
	return func(key string) func() {
		// The lease is granted before the measurement and reused, as in an etcd session.
		lease := post("/v3/lease/grant", map[string]string{"TTL": "3600"}).ID
		return func() {
			held := post("/v3/lock/lock", map[string]string{"name": key, "lease": lease})
			post("/v3/lock/unlock", map[string]string{"key": held.Key})
		}
	}
}

func main() {
	name := flag.String("system", "ticketing", "ticketing or etcd")
	url := flag.String("url", "http://127.0.0.1:5280", "base URL of one node")
	tasks := flag.Int("tasks", 64, "goroutines, each with its own key")
	duration := flag.Duration("duration", time.Second, "length of the measurement")
	flag.Parse()
	connect, ok := map[string]func(string) system{"ticketing": ticketingAt, "etcd": etcdAt}[*name]
	if !ok {
		log.Fatalf("unknown system %q", *name)
	}

	prepare := connect(*url)
	var ready, done sync.WaitGroup
	var pairs atomic.Int64
	var start time.Time
	started := make(chan struct{})
	for range *tasks {
		ready.Add(1)
		done.Add(1)
		go func() {
			defer done.Done()
			// The key is valid base64, which etcd requires. It is new, so that etcd scans no old tombstones.
			lockAndUnlock := prepare(fmt.Sprintf("%016x", rand.Uint64()))
			lockAndUnlock()
			ready.Done()
			for <-started; time.Since(start) < *duration; pairs.Add(1) {
				lockAndUnlock()
			}
		}()
	}
	ready.Wait()
	start = time.Now()
	close(started)
	done.Wait()
	fmt.Println(float64(pairs.Load()) / time.Since(start).Seconds())
}
