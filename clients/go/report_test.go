//go:build go1.25

package ticketing

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"runtime"
	"strings"
	"testing"
	"time"
)

var errSecret = errors.New("password hunter2")

func fail(context.Context, *Ticket) error { return errSecret }

// job responds as a server that stores results.
func (e exchange) job(number, token int) {
	e.respond(200, `{"number": %d, "token": %d, "due": 0, "started": false, "failure": null}`, number, token)
}

// expectReport checks the result, the reason and the seconds until the due time of a report of number 5.
func (m *mock) expectReport(result, reason any, dueIn int64) exchange {
	m.Helper()
	e := m.expectAdvance(5)
	var due any
	if dueIn > 0 {
		due = time.Now().Unix() + dueIn
	}
	m.equal([]any{e.body["result"], e.body["reason"], e.body["due"]}, []any{result, reason, due})
	m.equal(e.body["time"], time.Now().Unix())
	return e
}

func (m *mock) expectLog(lines logLines, text string) {
	m.Helper()
	if line := <-lines; !strings.Contains(line, text) {
		m.Fatalf("got the log line %q, want one with %q", line, text)
	}
}

// Its name is longer than a reason, and byte 128 is inside a character.
type xééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééError struct{ error }

func TestFailureIsReportedByTypeBeforeTheRelease(t *testing.T) {
	for reason, failure := range map[string]error{
		"*errors.errorString":                   errSecret,
		"*fs.PathError":                         fmt.Errorf("a: %w", fmt.Errorf("b: %w", &fs.PathError{Err: errSecret})),
		"ticketing.x" + strings.Repeat("é", 58): xééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééError{errSecret},
	} {
		simulate(t, Config{}, func(m *mock) {
			call := m.once(m.Context(), OnceOptions{}, func(context.Context, *Ticket) error { return failure })
			m.expectAdvance(0).job(4, 3)
			m.expectReport("failure", reason, 0).job(4, 3)
			m.confirmRelease(true)
			_, err := call()
			m.is(err, failure)
		})
	}
}

func TestStoppedWorkIsAFailure(t *testing.T) {
	for cause, want := range map[string]error{
		"cancelled": context.Canceled, "max hold": ErrMaxHold, "client closed": ErrClosed,
	} {
		simulate(t, Config{}, func(m *mock) {
			ctx, cancel := context.WithCancel(m.Context())
			defer cancel()
			call := m.once(ctx, OnceOptions{Options: Options{MaxHold: second}}, func(ctx context.Context, _ *Ticket) error {
				switch cause {
				case "cancelled":
					cancel()
				case "client closed":
					go m.client.Close()
				}
				<-ctx.Done()
				return nil
			})
			m.expectAdvance(0).job(4, 3)
			m.expectReport("failure", "stopped", 0).job(4, 3)
			m.confirmRelease(true)
			_, err := call()
			m.is(err, ErrUnrecorded)
			m.is(err, want)
		})
	}
}

func TestHangingWorkIsReportedAtItsMaximumHold(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		hang := make(task)
		call := m.once(m.Context(), OnceOptions{Options: Options{MaxHold: second}}, func(context.Context, *Ticket) error {
			<-hang
			return nil
		})
		m.expectAdvance(0).job(4, 3)
		m.expectReport("failure", "stopped", 0).job(4, 3)
		close(hang)
		m.confirmRelease(true)
		_, err := call()
		m.is(err, ErrMaxHold)
	})
}

func TestPanicAndGoexitAreFailures(t *testing.T) {
	for reason, leave := range map[string]func(){"panic": func() { panic(errSecret) }, "runtime.Goexit": runtime.Goexit} {
		simulate(t, Config{}, func(m *mock) {
			lines := m.captureLog()
			recovered := make(chan any)
			go func() {
				defer func() { recovered <- recover() }()
				_, err := m.client.Once(m.Context(), "k", 5, OnceOptions{}, func(context.Context, *Ticket) error {
					leave()
					return nil
				})
				m.Error("the call returned", err)
			}()
			m.expect("acquire").grant(7, 0)
			m.expectAdvance(0).job(4, 3)
			m.expectReport("failure", reason, 0).job(4, 3)
			m.confirmRelease(true)
			if reason == "panic" {
				m.equal(<-recovered, errSecret)
				return
			}
			m.equal(<-recovered, nil)
			m.expectLog(lines, `WARN msg="ticketing: the work called runtime.Goexit`)
		})
	}
}

func TestExitThroughUnknownFramesIsLoggedAndReportedBeforeTheRelease(t *testing.T) {
	original := unwinder
	t.Cleanup(func() { unwinder = original })
	unwinder = func() string { return "runtime.renamed" }
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		go func() {
			_, err := m.client.Once(m.Context(), "k", 5, OnceOptions{}, func(context.Context, *Ticket) error {
				runtime.Goexit()
				return nil
			})
			m.Error("the call returned", err)
		}()
		m.expect("acquire").grant(7, 0)
		m.expectAdvance(0).job(4, 3)
		m.expectReport("failure", "panic or runtime.Goexit", 0).job(4, 3)
		m.confirmRelease(true)
		m.expectLog(lines, `WARN msg="ticketing: the work called panic or runtime.Goexit`)
	})
}

func TestUnansweredReportWarnsAfterFiveSecondsAndChangesNoResult(t *testing.T) {
	for name, work := range map[string]Leader{"failure": fail, "success": succeed} {
		simulate(t, Config{}, func(m *mock) {
			lines := m.captureLog()
			// The maximum hold passes during the report.
			call := m.once(m.Context(), OnceOptions{Options: Options{MaxHold: second}, AtMostOnce: true}, work)
			m.expectAdvance(0).job(4, 3)
			m.expectReport("start", nil, 0).job(5, 7)
			m.serveUntilRelease()
			result, err := call()
			m.equal(m.now(), 5*second)
			m.equal(err, work(m.Context(), nil))
			m.equal(result.Status == Ran, name == "success")
			m.expectLog(lines, "retrying advance")
			m.expectLog(lines, `WARN msg="ticketing: the job's `+name+` may not be recorded" key=k number=5`)
		})
	}
}

func TestEveryReportCountsItsDueTimeFromNow(t *testing.T) {
	for _, atMostOnce := range []bool{false, true} {
		simulate(t, Config{}, func(m *mock) {
			options := OnceOptions{AtMostOnce: atMostOnce, ExpectNext: time.Hour}
			call := m.once(m.Context(), options, func(context.Context, *Ticket) error { time.Sleep(3 * second); return nil })
			read := m.expectAdvance(0)
			m.equal(read.body["due"], nil)
			read.job(4, 3)
			read = m.expectAdvance(0)
			m.equal(read.body["due"], time.Now().Unix()+3600)
			read.job(4, 3)
			if atMostOnce {
				m.expectReport("start", nil, 3600).job(5, 7)
			}
			m.expectReport(nil, nil, 3600).job(5, 7)
			m.confirmRelease(true)
			result, err := call()
			m.equal([]any{result.Status, err}, []any{Ran, nil})
		})
	}
}

func TestExpectNextNeedsAValidDurationAndANewServer(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		for _, duration := range []time.Duration{-second, 1500 * time.Millisecond, maxExpectNext + second} {
			_, err := m.client.Once(m.Context(), "k", 5, OnceOptions{ExpectNext: duration}, m.forbidden)
			m.is(err, ErrInvalid)
		}
		call := m.once(m.Context(), OnceOptions{ExpectNext: time.Hour}, m.forbidden)
		m.expectAdvance(0).checkpoint(4, 3)
		m.confirmRelease(true)
		_, err := call()
		m.is(err, ErrUnsupported)
	})
}

func TestOnlyAnExactRepeatIsSilent(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		for _, stored := range []int{5, 9} {
			call := m.once(m.Context(), OnceOptions{}, m.forbidden)
			m.expectAdvance(0).checkpoint(stored, 3)
			m.confirmRelease(true)
			result, err := call()
			m.equal([]any{result.Status, err}, []any{AlreadyDone, nil})
		}
		m.client.Close()
		m.equal(len(lines), 1)
		m.expectLog(lines, `INFO msg="ticketing: the job is skipped, because a higher number is recorded" key=k number=5 checkpoint=9`)
	})
}
