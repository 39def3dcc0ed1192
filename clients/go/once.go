package ticketing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

const (
	maxNumber      = 1<<53 - 1
	advanceTimeout = time.Minute
)

// OnceOptions configures [Client.Once] and [Client.OncePer].
type OnceOptions struct {
	// Options configures the lock, which must be exclusive. The default label is the host name and process id.
	Options
	// AtMostOnce records the number before the work starts, so that a failed run is not repeated.
	AtMostOnce bool
	// Zone is the time zone of the scheduler, for OncePer with a period over an hour. The default is [time.Local].
	Zone *time.Location
	// At is the scheduled time, for OncePer with a trigger that may be late enough to reach the next period.
	// The default is the current time.
	At time.Time
}

// A OnceStatus tells what became of a job. It is empty if the call returned an error.
type OnceStatus string

// The values of [OnceResult.Status].
const (
	// Ran means that this call ran the work, and that the number is recorded.
	Ran OnceStatus = "ran"
	// AlreadyDone means that this number or a higher one had been recorded.
	AlreadyDone OnceStatus = "already done"
	// RunningElsewhere means that the lock did not become free within the wait.
	RunningElsewhere OnceStatus = "running elsewhere"
)

// A OnceResult is the result of [Client.Once] or [Client.OncePer].
type OnceResult struct {
	Status OnceStatus
	// Number is the number that the call was for.
	Number uint64
	// Checkpoint is the latest that the call saw, or nil.
	Checkpoint *Checkpoint
	// Blocker explains [RunningElsewhere], if the server did.
	Blocker *Blocker
}

// A Checkpoint is the highest number recorded for a key.
type Checkpoint struct {
	Number uint64
	// Token and Label identify the hold that recorded the number. Token is 0 after an import.
	Token uint64
	Label string
	// Time is when that holder recorded the number, by its own clock. It is zero if unknown.
	Time time.Time
}

// Once runs work unless number, or a higher one, is recorded for key, and then records number. Numbers are from
// 1 to 2^53 - 1. The work runs as in [Client.WithLock]. The server needs a state directory.
//
// If work fails, Once returns its error and the number stays due. If work returns nil after its context has
// ended, or no node confirms the record, the error matches [ErrUnrecorded]. Once work has succeeded, ctx has no
// effect.
//
// With options.AtMostOnce the number is recorded first. If that may have happened but work cannot start, the
// error matches [ErrNotRun].
func (c *Client) Once(
	ctx context.Context, key string, number uint64, options OnceOptions, work func(context.Context, *Ticket) error,
) (OnceResult, error) {
	if options.Zone != nil || !options.At.IsZero() {
		return OnceResult{}, invalid("a zone or scheduled time needs a period; use OncePer")
	}
	j := job{key: key, options: options, work: work, result: OnceResult{Number: number}}
	return j.run(ctx, c)
}

// OncePer is like [Client.Once], with the start of the current period as the number. The period is a whole
// number of seconds. Periods of up to an hour follow UTC, and longer ones the wall clock of options.Zone.
// Weeks start on Monday.
//
// If the checkpoint is more than a period and a minute ahead of the clock, the error matches [ErrClockAhead].
func (c *Client) OncePer(
	ctx context.Context, key string, period time.Duration, options OnceOptions,
	work func(context.Context, *Ticket) error,
) (OnceResult, error) {
	if period <= 0 || period%time.Second != 0 {
		return OnceResult{}, invalid("the period must be a positive whole number of seconds, not %v", period)
	}
	s := schedule{period, cmp.Or(options.Zone, time.Local)}
	at := time.Now()
	ceiling := s.ceiling(at)
	if !options.At.IsZero() {
		at = options.At
	}
	number := s.number(at)
	if number < 1 || number > ceiling {
		return OnceResult{}, invalid("the period of %v must start after 1970, and at most a period and a minute from now", at)
	}
	j := job{key: key, options: options, work: work, schedule: &s, result: OnceResult{Number: uint64(number)}}
	return j.run(ctx, c)
}

// A job is the state of one call to Once or OncePer.
type job struct {
	key      string
	options  OnceOptions
	work     func(context.Context, *Ticket) error
	schedule *schedule
	result   OnceResult
}

func (j *job) run(ctx context.Context, c *Client) (OnceResult, error) {
	number := j.result.Number
	switch {
	case j.work == nil:
		return OnceResult{}, invalid("the work must not be nil")
	case number < 1 || number > maxNumber:
		return OnceResult{}, invalid("the number must be from 1 to 2^53 - 1, not %d", number)
	case j.options.Limit > 1 || j.options.Shared:
		return OnceResult{}, invalid("a job needs an exclusive lock; remove the limit or shared")
	}
	if j.options.Label == "" {
		host, _ := os.Hostname()
		j.options.Label = fmt.Sprintf("%.100s:%d", host, os.Getpid())
	}
	ticket, err := c.scope(ctx, []string{j.key}, j.options.Options, func(ctx context.Context, ticket *Ticket) (err error) {
		j.result.Status, err = j.runLocked(ctx, ticket)
		return err
	})
	var refusal *ServerError
	if ticket == nil && errors.Is(err, ErrLocked) && errors.As(err, &refusal) {
		j.result.Status = RunningElsewhere
		j.result.Blocker = refusal.Blocker
	}
	if j.result.Status != "" {
		// A loss that only the release reveals does not undo a record.
		err = nil
	}
	return j.result, err
}

func (j *job) runLocked(ctx context.Context, ticket *Ticket) (OnceStatus, error) {
	if _, err := j.advance(ctx, ticket, 0); err != nil {
		return "", err
	}
	number := j.result.Number
	if j.result.Checkpoint.Number >= number {
		return j.skip()
	}
	if j.options.AtMostOnce {
		return j.recordThenWork(ctx, ticket)
	}
	if err := ticket.interruption(ctx); err != nil {
		return "", err
	}
	if err := j.work(ctx, ticket); err != nil {
		return "", err
	}
	ticket.endWork()
	// Work whose context has ended may have stopped early.
	err := ticket.interruption(ctx)
	if err == nil {
		_, err = j.advance(ticket.ctx, ticket, number)
	}
	if err != nil {
		return "", fmt.Errorf("%w: number %d of %q: %w", ErrUnrecorded, number, j.key, err)
	}
	return Ran, nil
}

func (j *job) recordThenWork(ctx context.Context, ticket *Ticket) (OnceStatus, error) {
	number := j.result.Number
	inDoubt, err := j.advance(ctx, ticket, number)
	if err != nil && !inDoubt {
		return "", err
	}
	stored := j.result.Checkpoint
	if err == nil && (stored.Number != number || stored.Token != ticket.token) {
		return j.skip()
	}
	if err == nil {
		err = ticket.interruption(ctx)
	}
	if err != nil {
		return "", fmt.Errorf("%w: number %d of %q: %w", ErrNotRun, number, j.key, err)
	}
	if err := j.work(ctx, ticket); err != nil {
		return "", err
	}
	ticket.endWork()
	if err := ticket.interruption(context.Background()); errors.Is(err, ErrLost) {
		return "", err
	}
	return Ran, nil
}

// skip returns the result for a checkpoint that covers the number.
func (j *job) skip() (OnceStatus, error) {
	stored := j.result.Checkpoint
	if j.schedule == nil || int64(stored.Number) <= j.schedule.ceiling(time.Now()) {
		return AlreadyDone, nil
	}
	key := j.key
	if strings.ContainsFunc(key, func(r rune) bool { return !strconv.IsPrint(r) }) {
		key = strconv.Quote(key)
	}
	return "", fmt.Errorf("%w: %q recorded %d, but this period is %d; correct the clock or zone that is wrong, "+
		"and if it was that host's, run `ticketing checkpoints forget %s`",
		ErrClockAhead, stored.Label, stored.Number, j.result.Number, key)
}

// advance raises the checkpoint to number, and stores it in the result. The number 0 only reads. After an
// error, inDoubt reports whether the number may be recorded.
func (j *job) advance(ctx context.Context, ticket *Ticket, number uint64) (inDoubt bool, _ error) {
	t := ticket.client.transport
	body := ticket.fields().text("request_id", *ticket.id).number("number", number)
	if number > 0 {
		body = body.number("time", uint64(max(time.Now().Unix(), 0)))
	}
	build := fixed(message{fields: body, timeout: ticket.responseTimeout()})
	isComplete := func(r *reply) bool { return r.Token != nil && r.Number != nil && *r.Number >= number }
	// A node that predates checkpoints does not know the route, but another node may.
	oldNodes := 0
	isFinal := func(code string) bool {
		if code != "not_found" {
			return unlessBusy(code)
		}
		oldNodes++
		// Behind a proxy, this response can follow an attempt that another node executed.
		inDoubt = true
		return number == 0 && oldNodes >= t.nodeCount()
	}
	limit := ticket.client.limit(advanceTimeout)
	r, unanswered, err := t.call(ctx, limit, request{"advance", build, isComplete, isFinal})
	inDoubt = inDoubt || unanswered
	switch {
	case err != nil:
		return inDoubt, cmp.Or(ticket.interruption(ctx), t.unavailable(err))
	case r.Code == "not_held":
		ticket.lose(ErrNotHeld)
		return inDoubt, ErrNotHeld
	case r.Code == "not_found":
		return inDoubt, fmt.Errorf("%w: checkpoints need version 0.1.4; upgrade every server", ErrUnsupported)
	case r.Code == "no_state_dir" || r.Code == "too_many_checkpoints":
		return inDoubt, errors.Unwrap(r.err())
	case r.Code != "":
		return inDoubt, r.err()
	}
	j.result.Checkpoint = &Checkpoint{Number: *r.Number, Token: *r.Token, Label: r.Label}
	if r.Time != 0 {
		j.result.Checkpoint.Time = time.Unix(r.Time, 0)
	}
	return false, nil
}
