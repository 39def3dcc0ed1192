// Command leader elects one leader among its copies, and resigns on SIGTERM. Usage: leader ADDRESS
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"ticketing"
)

// follow reports each leader. A real follower forwards its requests to the label.
func follow(ctx context.Context, client *ticketing.Client, address string) {
	for state, err := range client.WatchFresh(ctx, "leader") {
		if err == nil {
			for _, leader := range state.Holders {
				fmt.Println(address, "sees", leader.Label, "with token", leader.Token)
			}
		} else if ctx.Err() == nil {
			log.Print("the leader is unknown: ", err)
		}
	}
}

func run(address string) error {
	client, err := ticketing.New(ticketing.ConfigFromEnv())
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	go follow(ctx, client, address)
	options := ticketing.Options{Label: address, Lease: 15 * time.Second}
	return client.Campaign(ctx, "leader", options, func(term context.Context, ticket *ticketing.Ticket) error {
		fmt.Println(address, "leads with token", ticket.Token())
		<-term.Done()
		fmt.Println(address, "stops with token", ticket.Token())
		return nil
	})
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: leader ADDRESS")
	}
	if err := run(os.Args[1]); err != nil && !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
}
