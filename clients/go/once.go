package ticketing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"time"
)

const (
	maxNumber      = 1<<53 - 1
	maxExpectNext  = 50 * 366 * 24 * time.Hour
	advanceTimeout = time.Minute
)

// OnceOptions configures [Client.Once] and [Client.OncePer].
type OnceOptions struct {
	// Options configures the lock, which must be exclusive.
	Options
	// AtMostOnce records the number before the work starts, so that a failed run is not repeated.
	AtMostOnce bool
	// Zone is required for OncePer with a period of over an hour, and must be the same on every host. Use the
	// scheduler's zone for a cron trigger, and [time.UTC] for an interval. [time.Local] is refused.
	Zone *time.Location
	// At is the scheduled time, for OncePer with a trigger that may be late enough to reach the next period.
	// The default is the current time.
	At time.Time
	// ExpectNext is how long after this run the next success is due. The server then reports the job as overdue.
	// It is a whole number of seconds, up to 50 years. If the server stores no due times, the error matches
	// [ErrUnsupported] and the work does not start. The default is no due time.
	ExpectNext time.Duration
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
// Work that fails, panics, calls [runtime.Goexit] or is told to stop is recorded as a failure, which takes at
// most 5 s. The server gets the error's type, and never its text.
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

// OncePer is like [Client.Once], with the number of the current period. The period is a whole
// number of seconds. Periods of up to an hour follow UTC, and longer ones the wall clock of options.Zone.
// Weeks start on Monday. The number is the period's start in Unix seconds, plus the zone's UTC offset if the
// period is over an hour.
//
// If the checkpoint is more than a period and a minute ahead of the clock, the error matches [ErrClockAhead].
// If options.Zone is [time.Local], or nil for a period of over an hour, the error matches [ErrInvalid].
func (c *Client) OncePer(
	ctx context.Context, key string, period time.Duration, options OnceOptions,
	work func(context.Context, *Ticket) error,
) (OnceResult, error) {
	if period <= 0 || period%time.Second != 0 {
		return OnceResult{}, invalid("the period must be a positive whole number of seconds, not %v", period)
	}
	if period > time.Hour && options.Zone == nil {
		return OnceResult{}, invalid("a period of over an hour needs a time zone: pass OnceOptions.Zone, the same on " +
			"every host. An existing job keeps its numbers only with the zone that its hosts have used. For a new " +
			"job, use the scheduler's zone for a cron trigger, and UTC for an interval")
	}
	if isHostZone(options.Zone) {
		return OnceResult{}, invalid("the host's own zone can differ between hosts, and is UTC without zone files, " +
			`which would repeat or skip the job; name the zone, as in time.LoadLocation("Europe/Berlin")`)
	}
	s := schedule{period, options.Zone}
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
	// hasResults is set if the server stores results and due times.
	hasResults bool
	// hasDueTime is set if the checkpoint had one when it was read.
	hasDueTime bool
}

func (j *job) run(ctx context.Context, c *Client) (OnceResult, error) {
	number := j.result.Number
	expectNext := j.options.ExpectNext
	switch {
	case j.work == nil:
		return OnceResult{}, invalid("the work must not be nil")
	case number < 1 || number > maxNumber:
		return OnceResult{}, invalid("the number must be from 1 to 2^53 - 1, not %d", number)
	case j.options.Limit > 1 || j.options.Shared:
		return OnceResult{}, invalid("a job needs an exclusive lock; remove the limit or shared")
	case expectNext < 0 || expectNext > maxExpectNext || expectNext%time.Second != 0:
		return OnceResult{}, invalid("ExpectNext must be a whole number of seconds up to 50 years, not %v", expectNext)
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
	if err := j.read(ctx, ticket); err != nil {
		return "", err
	}
	number := j.result.Number
	if j.result.Checkpoint.Number >= number {
		return j.skip(ticket)
	}
	if j.options.AtMostOnce {
		return j.recordThenWork(ctx, ticket)
	}
	if err := ticket.interruption(ctx); err != nil {
		return "", err
	}
	stop, err := j.runWork(ctx, ticket)
	if err != nil {
		return "", err
	}
	err = stop
	if err == nil {
		_, err = j.advance(ticket.ctx, ticket, report{number: number})
	}
	if err != nil {
		return "", fmt.Errorf("%w: number %d of %q: %w", ErrUnrecorded, number, j.key, err)
	}
	return Ran, nil
}

// read reads the checkpoint. It also stores a missing due time, in case the work dies without a result.
func (j *job) read(ctx context.Context, ticket *Ticket) error {
	_, err := j.advance(ctx, ticket, report{})
	if err != nil || j.options.ExpectNext == 0 || j.hasDueTime {
		return err
	}
	if !j.hasResults {
		return fmt.Errorf("%w: ExpectNext needs due times; upgrade every server", ErrUnsupported)
	}
	_, err = j.advance(ctx, ticket, report{})
	return err
}

func (j *job) recordThenWork(ctx context.Context, ticket *Ticket) (OnceStatus, error) {
	number := j.result.Number
	claim := report{number: number}
	if j.hasResults {
		claim.result = "start"
	}
	inDoubt, err := j.advance(ctx, ticket, claim)
	if err != nil && !inDoubt {
		return "", err
	}
	stored := j.result.Checkpoint
	if err == nil && (stored.Number != number || stored.Token != ticket.token) {
		return j.skip(ticket)
	}
	if err == nil {
		err = ticket.interruption(ctx)
	}
	if err != nil {
		return "", fmt.Errorf("%w: number %d of %q: %w", ErrNotRun, number, j.key, err)
	}
	stop, err := j.runWork(ctx, ticket)
	if err != nil {
		return "", err
	}
	if errors.Is(stop, ErrLost) {
		return "", stop
	}
	if stop != nil {
		j.log(ticket, slog.LevelWarn, "the work was told to stop, which counts as a failure, and will not run again")
	}
	return Ran, nil
}

// skip returns the result for a checkpoint that covers the number.
func (j *job) skip(ticket *Ticket) (OnceStatus, error) {
	stored := j.result.Checkpoint
	if j.schedule == nil || int64(stored.Number) <= j.schedule.ceiling(time.Now()) {
		if stored.Number > j.result.Number {
			j.log(ticket, slog.LevelInfo, "the job is skipped, because a higher number is recorded", "checkpoint", stored.Number)
		}
		return AlreadyDone, nil
	}
	key := j.key
	if strings.ContainsFunc(key, func(r rune) bool { return !strconv.IsPrint(r) }) {
		key = strconv.Quote(key)
	}
	return "", fmt.Errorf("%w: %q recorded %d, but this period is %d; correct the clock or zone that is wrong, "+
		"and if it was that host's, or the job's period or numbering has changed, run `ticketing checkpoints forget %s`",
		ErrClockAhead, stored.Label, stored.Number, j.result.Number, key)
}

// advance raises the checkpoint or reads it, and stores it in the result. After an error, inDoubt reports whether
// the number may be recorded.
func (j *job) advance(ctx context.Context, ticket *Ticket, content report) (inDoubt bool, _ error) {
	limit := ticket.client.limit(advanceTimeout)
	r, inDoubt, err := ticket.client.transport.call(ctx, limit, j.request(ticket, content))
	switch {
	case err != nil:
		return inDoubt, cmp.Or(ticket.interruption(ctx), failure(ErrUnavailable, err))
	case r.Code == "not_held":
		ticket.lose(ErrNotHeld)
		return inDoubt, ErrNotHeld
	case r.Code == "no_state_dir" || r.Code == "too_many_checkpoints":
		return inDoubt, errors.Unwrap(r.err())
	case r.Code != "":
		return inDoubt, r.err()
	}
	if content.number == 0 {
		j.hasResults = r.Due != nil
		j.hasDueTime = j.hasResults && *r.Due > 0
	}
	j.result.Checkpoint = &Checkpoint{Number: *r.Number, Token: *r.Token, Label: r.Label}
	if r.Time != 0 {
		j.result.Checkpoint.Time = time.Unix(r.Time, 0)
	}
	return false, nil
}
