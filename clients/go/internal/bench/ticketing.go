package main

import (
	"context"
	"time"

	"ticketing"
)

var systems = map[string]func(address string) system{"ticketing": ticketingAt}

func ticketingAt(address string) system {
	client, err := ticketing.New(ticketing.Config{URLs: []string{"http://" + address}})
	check(err)
	return func(key string) func() {
		return func() {
			ticket, err := client.Acquire(context.Background(), key, ticketing.Options{Wait: 10 * time.Second})
			check(err)
			check(ticket.Release(context.Background()))
		}
	}
}
