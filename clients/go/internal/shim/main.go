// Command shim lets `ticketing-conformance client --http` drive this client. See conformance/HTTP.md.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"ticketing"
)

type command struct {
	Do, Key, Label, Secret string
	ID, Of                 int
	Addresses, Keys        []string
	SecretFile             string `json:"secret_file"`
	CAFile                 string `json:"ca_file"`
	Poll                   int64  `json:"poll_ms"`
	Wait                   int64  `json:"wait_ms"`
	Budget                 int64  `json:"min_work_budget_ms"`
	Lease                  *int64 `json:"lease_ms"`
	MaxHold                *int64 `json:"max_hold_ms"`
	Limit                  *int64
	Shared                 bool
	Number                 uint64
	AtMostOnce             bool  `json:"at_most_once"`
	ExpectNext             int64 `json:"expect_next_ms"`
	Fail                   string
	Hang                   bool
	Feature                string
}

type response map[string]any

var (
	client  *ticketing.Client
	tickets sync.Map
	output  sync.Mutex
	names   = map[error]string{
		ticketing.ErrInvalid: "invalid", ticketing.ErrLocked: "timeout", ticketing.ErrBusy: "busy",
		ticketing.ErrUnavailable: "unavailable", ticketing.ErrIndeterminate: "indeterminate",
		ticketing.ErrAuth: "auth", ticketing.ErrUnsupported: "unsupported", ticketing.ErrRejected: "rejected",
		ticketing.ErrInsufficientLease: "insufficient_lease", ticketing.ErrClosed: "closed",
		ticketing.ErrExpired: "expired", ticketing.ErrNotHeld: "not_held", ticketing.ErrMaxHold: "max_hold",
	}
)

func name(err error) string {
	for kind, name := range names {
		if errors.Is(err, kind) {
			return name
		}
	}
	return "cancelled"
}

func (c command) respond(result string, fields response) {
	fields["id"], fields["result"] = c.ID, result
	output.Lock()
	if err := json.NewEncoder(os.Stdout).Encode(fields); err != nil {
		log.Fatal(err)
	}
	output.Unlock()
}

func (c command) ticket() *ticketing.Ticket {
	ticket, _ := tickets.Load(c.Of)
	return ticket.(*ticketing.Ticket)
}

func millis(count int64) time.Duration { return time.Duration(count) * time.Millisecond }

// optional maps a field to an option. In Go, zero selects the default, so an explicit zero becomes -1.
func optional(value *int64) int64 {
	if value == nil {
		return 0
	}
	if *value == 0 {
		return -1
	}
	return *value
}

func (c command) acquire(ctx context.Context) {
	if c.Keys == nil {
		c.Keys = []string{c.Key}
	}
	ticket, err := client.AcquireAll(ctx, c.Keys, ticketing.Options{
		Wait: millis(c.Wait), Lease: millis(optional(c.Lease)), MinWorkBudget: millis(c.Budget),
		MaxHold: millis(optional(c.MaxHold)), Label: c.Label, Limit: int(optional(c.Limit)), Shared: c.Shared,
	})
	if err != nil {
		c.respond(name(err), response{"detail": err.Error(), "blocker": blocker(err)})
		return
	}
	tickets.Store(c.ID, ticket)
	token := strconv.FormatUint(ticket.Token(), 10)
	remaining := ticket.Remaining().Milliseconds()
	c.respond("ticket", response{"token": token, "slot": ticket.Slot(), "remaining_ms": remaining})
	<-ticket.Context().Done()
	if err := ticket.Err(); errors.Is(err, ticketing.ErrLost) && !errors.Is(err, ticketing.ErrClosed) {
		c.respond("lost", response{"reason": name(err)})
	}
}

func (c command) once(ctx context.Context) {
	options := ticketing.OnceOptions{Options: ticketing.Options{Lease: millis(*c.Lease)}, AtMostOnce: c.AtMostOnce}
	options.ExpectNext = millis(c.ExpectNext)
	failure := errors.New(c.Fail)
	result, err := client.Once(ctx, c.Key, c.Number, options, func(context.Context, *ticketing.Ticket) error {
		c.respond("started", response{})
		// test_once.py kills the process during the work.
		if c.Hang {
			select {}
		}
		if c.Fail != "" {
			return failure
		}
		return nil
	})
	switch {
	case err == nil:
		c.respond(strings.ReplaceAll(string(result.Status), " ", "_"), response{})
	case errors.Is(err, failure):
		c.respond("failed", response{})
	case errors.Is(err, ticketing.ErrUnrecorded):
		c.respond("unrecorded", response{})
	case errors.Is(err, ticketing.ErrNotRun):
		c.respond("not_run", response{})
	default:
		c.respond(name(err), response{"detail": err.Error()})
	}
}

func blocker(err error) response {
	var refusal *ticketing.ServerError
	if !errors.As(err, &refusal) || refusal.Blocker == nil {
		return nil
	}
	b := refusal.Blocker
	token := strconv.FormatUint(b.Token, 10)
	return response{"key": b.Key, "holders": b.Holders, "token": token, "label": b.Label}
}

func (c command) release() {
	result := "released"
	if err := c.ticket().Release(context.Background()); errors.Is(err, ticketing.ErrNotHeld) {
		result = "not_held"
	} else if err != nil {
		result = "unconfirmed"
	}
	c.respond(result, response{})
}

func (c command) watch(ctx context.Context) {
	for state, err := range client.Watch(ctx, c.Key) {
		if err != nil {
			c.respond(name(err), response{"detail": err.Error()})
			return
		}
		holders := []response{}
		for _, h := range state.Holders {
			holders = append(holders, response{
				"token": strconv.FormatUint(h.Token, 10), "slot": h.Slot, "limit": h.Limit, "label": h.Label,
			})
		}
		c.respond("holders", response{"holders": holders, "waiting": state.Waiting})
	}
}

func main() {
	cancels := map[int]context.CancelFunc{}
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var c command
		err := input.Decode(&c)
		if err != nil {
			log.Fatal(err)
		}
		ctx, cancel := context.WithCancel(context.Background())
		cancels[c.ID] = cancel
		switch c.Do {
		case "open":
			client, err = ticketing.New(ticketing.Config{
				URLs: c.Addresses, Secret: ticketing.Secret(c.Secret), SecretFile: c.SecretFile, CAFile: c.CAFile,
				Poll: millis(c.Poll),
			})
			if err != nil {
				log.Fatal(err)
			}
			c.respond("opened", response{})
		case "acquire":
			go c.acquire(ctx)
		case "remaining":
			c.respond("remaining", response{"remaining_ms": c.ticket().Remaining().Milliseconds()})
		case "release":
			go c.release()
		case "watch":
			go c.watch(ctx)
		case "require":
			if c.Feature != "jobs" {
				os.Exit(89)
			}
			c.respond("supported", response{})
		case "once":
			go c.once(ctx)
		case "cancel":
			cancels[c.Of]()
			c.respond("cancelled", response{})
		case "close":
			go func() {
				client.Close()
				c.respond("closed", response{})
			}()
		default:
			os.Exit(89)
		}
	}
}
