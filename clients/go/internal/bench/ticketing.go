package main

import (
	"context"
	"iter"
	"log"
	"time"

	"ticketing"
)

var systems = map[string]func(address string) system{
	"ticketing": withClient(pair),
	"scoped":    withClient(scoped(ticketing.Options{})),
	"job":       withClient(job),
	"semaphore": withClient(scoped(ticketing.Options{Limit: 5})),
	"watch":     withClient(watch),
}

// A call prepares a key, and returns a function that runs one operation on it.
type call func(client *ticketing.Client, key string) func()

func withClient(prepare call) func(address string) system {
	return func(address string) system {
		client, err := ticketing.New(ticketing.Config{URLs: []string{"http://" + address}})
		check(err)
		return func(key string) func() { return prepare(client, key) }
	}
}

func noWork(context.Context, *ticketing.Ticket) error { return nil }

func acquire(client *ticketing.Client, key string) *ticketing.Ticket {
	ticket, err := client.Acquire(context.Background(), key, ticketing.Options{Wait: 10 * time.Second})
	check(err)
	return ticket
}

func pair(client *ticketing.Client, key string) func() {
	return func() { check(acquire(client, key).Release(context.Background())) }
}

func scoped(options ticketing.Options) call {
	return func(client *ticketing.Client, key string) func() {
		return func() { check(client.WithLock(context.Background(), key, options, noWork)) }
	}
}

func job(client *ticketing.Client, key string) func() {
	var number uint64
	return func() {
		number++
		result, err := client.Once(context.Background(), key, number, ticketing.OnceOptions{}, noWork)
		check(err)
		if result.Status != ticketing.Ran {
			log.Fatal("a job did not run")
		}
	}
}

func watch(client *ticketing.Client, key string) func() {
	// A watch sends nothing between the calls of next, so it needs no stop.
	next, _ := iter.Pull2(client.Watch(context.Background(), key))
	expect := func(holders int) {
		state, err, _ := next()
		check(err)
		if state.HolderCount != holders {
			log.Fatal("the watch missed a change")
		}
	}
	return func() {
		ticket := acquire(client, key)
		expect(1)
		check(ticket.Release(context.Background()))
		expect(0)
	}
}
