package ticketing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"
)

const (
	maxReason = 128       // bytes
	stopped   = "stopped" // the reason of work that was told to stop
	panicked  = "panic"
)

// wrapperType is the type of the errors that [fmt.Errorf] makes around one other error.
var wrapperType = fmt.Sprintf("%T", fmt.Errorf("%w", ErrLost))

// A report is the content of an advance (JB-15). Without a number it only reads.
type report struct {
	number uint64
	result string // "start", "failure", or empty for a success
	reason string
}

// runWork calls the work, and reports its failure (JB-6). If the work returned nil, stop is the reason why it
// may have returned early.
func (j *job) runWork(ctx context.Context, ticket *Ticket) (stop, err error) {
	endWatch := j.watchForStop(ctx, ticket)
	hasReturned := false
	defer func() {
		if hasReturned {
			return
		}
		ticket.endWork()
		reason := exitReason(unwinder())
		if reason != panicked {
			j.log(ticket, slog.LevelWarn, "the work called "+reason+", which counts as a failure")
		}
		stopReport := endWatch()
		j.reportResult(ticket, reason, stopReport)
	}()
	err = j.work(ctx, ticket)
	hasReturned = true
	stopReport := endWatch()
	ticket.endWork()
	stop = ticket.interruption(ctx)
	switch {
	case stop != nil:
		j.reportResult(ticket, stopped, stopReport)
	case err != nil:
		j.reportResult(ticket, errorType(err), nil)
	case j.options.AtMostOnce:
		j.reportResult(ticket, "", nil)
	}
	return stop, err
}

// watchForStop reports work as soon as it is told to stop, because it may outlast the hold. The returned function
// ends the watch, and returns that report if it has started.
func (j *job) watchForStop(ctx context.Context, ticket *Ticket) func() task {
	report := make(task)
	disarm := context.AfterFunc(ctx, func() {
		j.send(ticket, stopped)
		close(report)
	})
	return func() task {
		if disarm() {
			return nil
		}
		return report
	}
}

// reportResult reports the result of work that has ended, or waits for stopReport if there is one.
func (j *job) reportResult(ticket *Ticket, reason string, stopReport task) {
	if j.hasResults {
		// The ticket ends first, so that a loss during the report cannot change the call's result.
		ticket.lose(ErrReleased)
	}
	if stopReport != nil {
		<-stopReport
	} else {
		j.send(ticket, reason)
	}
}

// send reports a failure, or without a reason the success of a started run (JB-8).
func (j *job) send(ticket *Ticket, reason string) {
	if !j.hasResults {
		return
	}
	content := report{number: j.result.Number}
	if reason != "" {
		content.result = "failure"
		content.reason = strings.ToValidUTF8(reason[:min(len(reason), maxReason)], "")
	}
	t := ticket.client.transport
	r, _, err := t.call(context.Background(), newLimit(settleTimeout, nil), j.request(ticket, content))
	if err == nil && r.Code != "" {
		err = r.err()
	}
	if err != nil {
		j.log(ticket, slog.LevelWarn, "the job's "+cmp.Or(content.result, "success")+" may not be recorded", "error", err)
	}
}

// request returns the advance that carries content. A success without a due time suits any server.
func (j *job) request(ticket *Ticket, content report) request {
	body := ticket.fields()
	body.jobFields = &jobFields{}
	body.RequestID = *ticket.id
	body.Number = &content.number
	body.Result = content.result
	now := uint64(max(time.Now().Unix(), 0))
	sendsDue := j.hasResults && j.options.ExpectNext > 0
	if content.number > 0 || sendsDue {
		body.Time = &now
	}
	if sendsDue {
		body.Due = now + uint64(j.options.ExpectNext/time.Second)
	}
	lowest := content.number
	if content.result == "failure" {
		body.Reason = content.reason
		lowest = 0
	}
	isComplete := func(r *reply) bool { return r.Token != nil && r.Number != nil && *r.Number >= lowest }
	return request{"advance", fixed(message{fields: body, timeout: ticket.responseTimeout()}), isComplete, unlessBusy}
}

func (j *job) log(ticket *Ticket, level slog.Level, message string, attributes ...any) {
	ticket.client.transport.log(level, message, append([]any{"key", j.key, "number", j.result.Number}, attributes...)...)
}

// errorType names the type of err, or of the error to which [fmt.Errorf] only added text.
func errorType(err error) string {
	name := fmt.Sprintf("%T", err)
	if name == wrapperType && errors.Unwrap(err) != nil {
		return errorType(errors.Unwrap(err))
	}
	return name
}
