// Command example works under a lock. Usage: example KEY WAIT_SECONDS WORK_SECONDS [LIMIT]
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"time"

	"ticketing"
)

func run(ctx context.Context, key string, wait, work time.Duration, limit int) error {
	client, err := ticketing.New(ticketing.ConfigFromEnv())
	if err != nil {
		return err
	}
	defer client.Close()

	options := ticketing.Options{Wait: wait, Lease: 15 * time.Second, Limit: limit}
	ticket, err := client.Acquire(ctx, key, options)
	if err != nil {
		return err
	}
	defer func() { _ = ticket.Release(ctx) }() // If this fails, the lease frees the lock.

	for end := time.Now().Add(work); time.Now().Before(end) && ticket.Err() == nil; {
		fmt.Println("working in slot", ticket.Slot(), "with token", ticket.Token())
		select {
		case <-ticket.Context().Done():
		case <-time.After(200 * time.Millisecond):
		}
	}
	if err := ticket.Err(); err != nil {
		return err
	}
	if err := ticket.Release(ctx); errors.Is(err, ticketing.ErrLost) {
		return err
	}
	return nil
}

func main() {
	if len(os.Args) < 4 {
		log.Fatal("usage: example KEY WAIT_SECONDS WORK_SECONDS [LIMIT]")
	}
	arguments := slices.Concat(os.Args, []string{"1"})
	number := func(index int) int {
		value, err := strconv.Atoi(arguments[index])
		if err != nil {
			log.Fatal(err)
		}
		return value
	}
	wait, work := time.Duration(number(2))*time.Second, time.Duration(number(3))*time.Second
	if err := run(context.Background(), arguments[1], wait, work, number(4)); err != nil {
		log.Print(err)
		if errors.Is(err, ticketing.ErrLost) {
			os.Exit(80)
		}
		os.Exit(75)
	}
}
