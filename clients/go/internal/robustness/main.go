//go:build linux

// Command robustness is the worker for .ci/robustness. testing/testkit/tests/robustness/clients.py describes its
// input and output.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"ticketing"
)

const (
	step           = 50 * time.Millisecond
	heartbeat      = 20 * time.Millisecond
	minPause       = 80 * time.Millisecond
	clockMonotonic = 1
)

var errWork = errors.New("the work failed")

// The first match applies.
var failures = []struct {
	err  error
	name string
}{
	{ticketing.ErrUnrecorded, "unrecorded"},
	{ticketing.ErrNotRun, "not_run"},
	{ticketing.ErrLost, "lost"},
	{errWork, "failed"},
	{context.Canceled, "cancelled"},
	{ticketing.ErrIndeterminate, "indeterminate"},
	{ticketing.ErrInsufficientLease, "late"},
	{ticketing.ErrAuth, "unauthorized"},
	{ticketing.ErrLocked, "refused"},
	{ticketing.ErrBusy, "refused"},
	{ticketing.ErrUnavailable, "refused"},
}

var statuses = map[ticketing.OnceStatus]string{
	ticketing.Ran:              "ok",
	ticketing.AlreadyDone:      "already_done",
	ticketing.RunningElsewhere: "refused",
}

type plan struct {
	id, kind, keys, style               string
	limit                               int
	wait, lease, duration, cancellation time.Duration // in milliseconds
	number                              uint64
}

// now reads the clock that all workers share. Go's own monotonic readings count from the start of the process.
func now() int64 {
	var spec syscall.Timespec
	_, _, _ = syscall.RawSyscall(syscall.SYS_CLOCK_GETTIME, clockMonotonic, uintptr(unsafe.Pointer(&spec)), 0)
	return spec.Nano()
}

func emit(subject string, words ...any) {
	fmt.Println(append([]any{now(), subject}, words...)...)
}

func recordPauses() {
	for last := now(); ; {
		time.Sleep(heartbeat)
		current := now()
		if time.Duration(current-last) > minPause {
			emit(os.Getenv("WORKER"), "paused", last)
		}
		last = current
	}
}

func (p plan) work(ctx context.Context, ticket *ticketing.Ticket) error {
	emit(p.id, "work", ticket.Token(), ticket.Slot())
	end := time.Now().Add(p.duration * time.Millisecond)
	for isDue := true; isDue; isDue = time.Now().Before(end) {
		emit(p.id, "write")
		select {
		case <-ctx.Done():
			emit(p.id, "done stopped")
			return ctx.Err()
		case <-time.After(min(step, time.Until(end))):
		}
	}
	if p.style == "fails" {
		emit(p.id, "done failed")
		return errWork
	}
	emit(p.id, "done succeeded")
	return nil
}

func (p plan) watch(ctx context.Context, client *ticketing.Client) error {
	for state, err := range client.Watch(ctx, p.keys) {
		if err != nil {
			return err
		}
		words := []any{"state"}
		for _, holder := range state.Holders {
			words = append(words, fmt.Sprintf("%d:%d:%d:%s", holder.Token, holder.Slot, holder.Limit, holder.Label))
		}
		emit(p.id, words...)
	}
	return ctx.Err()
}

func (p plan) call(ctx context.Context, client *ticketing.Client) (string, error) {
	options := ticketing.Options{Wait: p.wait * time.Millisecond, Lease: p.lease * time.Millisecond, Label: p.id}
	switch p.kind {
	case "watch":
		return "cancelled", p.watch(ctx, client)
	case "lock":
		options.Limit = p.limit
		return "ok", client.WithLockAll(ctx, strings.Split(p.keys, ","), options, p.work)
	}
	jobOptions := ticketing.OnceOptions{Options: options, AtMostOnce: p.kind == "once"}
	result, err := client.Once(ctx, p.keys, p.number, jobOptions, p.work)
	return statuses[result.Status], err
}

func describe(err error) string {
	for _, failure := range failures {
		if errors.Is(err, failure.err) {
			return failure.name
		}
	}
	return fmt.Sprintf("error %q", err)
}

func (p plan) run(client *ticketing.Client) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if p.cancellation > 0 {
		time.AfterFunc(p.cancellation*time.Millisecond, cancel)
	}
	result, err := p.call(ctx, client)
	if err != nil {
		result = describe(err)
	}
	emit(p.id, "ended", result)
}

func main() {
	go recordPauses()
	client, err := ticketing.New(ticketing.ConfigFromEnv())
	if err != nil {
		log.Fatal(err)
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var p plan
		fields := []any{&p.id, &p.kind, &p.keys, &p.limit, &p.wait, &p.lease, &p.duration, &p.cancellation}
		if _, err := fmt.Sscan(lines.Text(), append(fields, &p.number, &p.style)...); err != nil {
			log.Fatal(err)
		}
		go p.run(client)
	}
}
