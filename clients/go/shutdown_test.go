//go:build go1.25

package ticketing

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A way is a documented way to hold a lock during some work.
type way struct {
	hold      func(*mock, Options, Leader) error
	keys      string        // as the warnings name them
	closeWait time.Duration // how long Close waits for the work
	result    error         // of the release or the call, after a close
}

type acquirer func(*Client, context.Context, string, Options) (*Ticket, error)

func bareWay(acquire acquirer) way {
	hold := func(m *mock, options Options, work Leader) error {
		ticket, err := acquire(m.client, m.Context(), "k", options)
		if err != nil {
			return err
		}
		return errors.Join(work(ticket.Context(), ticket), ticket.Release(m.Context()))
	}
	return way{hold: hold, keys: `"k"`, result: errLostAtClose}
}

func scopedWay(result error, hold func(*mock, Options, Leader) error) way {
	return way{hold: hold, keys: `"k"`, closeWait: 5 * second, result: result}
}

func jobWay(result error, atMostOnce bool) way {
	return scopedWay(result, func(m *mock, options Options, work Leader) error {
		_, err := m.client.Once(m.Context(), "k", 5, OnceOptions{Options: options, AtMostOnce: atMostOnce}, work)
		return err
	})
}

// with returns the same way for a semaphore or a read lock.
func (w way) with(limit int, isShared bool) way {
	hold := w.hold
	w.hold = func(m *mock, options Options, work Leader) error {
		options.Limit = limit
		options.Shared = isShared
		return hold(m, options, work)
	}
	return w
}

func ways() map[string]way {
	acquire := bareWay((*Client).Acquire)
	acquireAll := bareWay(func(c *Client, ctx context.Context, key string, options Options) (*Ticket, error) {
		return c.AcquireAll(ctx, []string{key, "l"}, options)
	})
	acquireAll.keys = `"k", "l"`
	withLock := scopedWay(errLostAtClose, func(m *mock, options Options, work Leader) error {
		return m.client.WithLock(m.Context(), "k", options, work)
	})
	withLockAll := scopedWay(errLostAtClose, func(m *mock, options Options, work Leader) error {
		return m.client.WithLockAll(m.Context(), []string{"k", "l"}, options, work)
	})
	withLockAll.keys = `"k", "l"`
	return map[string]way{
		"Acquire":            acquire,
		"Acquire semaphore":  acquire.with(5, false),
		"Acquire shared":     acquire.with(0, true),
		"TryAcquire":         bareWay((*Client).TryAcquire),
		"AcquireAll":         acquireAll,
		"WithLock":           withLock,
		"WithLock semaphore": withLock.with(5, false),
		"WithLock shared":    withLock.with(0, true),
		"WithLockAll":        withLockAll,
		"Campaign": scopedWay(ErrClosed, func(m *mock, options Options, work Leader) error {
			return m.client.Campaign(m.Context(), "k", options, work)
		}),
		"Once":              jobWay(ErrUnrecorded, false),
		"Once at most once": jobWay(errLostAtClose, true),
		"OncePer": scopedWay(ErrUnrecorded, func(m *mock, options Options, work Leader) error {
			_, err := m.client.OncePer(m.Context(), "k", time.Minute, OnceOptions{Options: options}, work)
			return err
		}),
	}
}

// A shutdown runs one way to hold a lock, and is its server. The work ignores its signal until finish is called.
type shutdown struct {
	*mock
	way
	lines   logLines
	ticket  *Ticket
	workCtx context.Context
	endWork task
	outcome func() (any, error)

	isDown, isBroken bool
	expiresAt        time.Duration
	checkpoint       json.Number
	releases         int
}

func startShutdown(m *mock, w way, options Options) *shutdown {
	s := &shutdown{mock: m, way: w, lines: m.captureLog(), endWork: make(task), checkpoint: "4"}
	s.outcome = spawn(func() (any, error) {
		return nil, w.hold(m, options, func(ctx context.Context, ticket *Ticket) error {
			s.workCtx = ctx
			s.ticket = ticket
			<-s.endWork
			return nil
		})
	})
	s.serveFor(second)
	m.is(s.ticket.Err(), nil)
	return s
}

func (s *shutdown) answer(e exchange) {
	switch {
	case s.isDown:
	case e.operation == "release":
		s.releases++
		e.respond(200, `{"released": true}`)
	case e.operation == "advance":
		if e.body["result"] == "start" {
			s.checkpoint = e.body["number"].(json.Number)
		}
		e.respond(200, `{"number": %v, "token": 7, "due": 0}`, s.checkpoint)
	case e.operation == "renew" && (s.isBroken || s.now() >= s.expiresAt):
		e.refuse(409, "not_held")
	default:
		s.expiresAt = s.now() + 30*second
		e.grant(7, 0)
	}
}

func (s *shutdown) serveUntil(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case e := <-s.requests:
			s.answer(e)
		case <-ctx.Done():
		}
	}
}

func (s *shutdown) serveFor(duration time.Duration) {
	ctx, cancel := context.WithTimeout(s.Context(), duration)
	defer cancel()
	s.serveUntil(ctx)
	synctest.Wait()
}

// close closes the client, and checks how long that takes and what the holder sees.
func (s *shutdown) close() {
	s.Helper()
	start := s.now()
	ctx, cancel := context.WithCancelCause(s.Context())
	go func() { cancel(s.client.Close()) }()
	s.serveUntil(ctx)
	s.equal(s.now()-start, s.closeWait)
	s.equal(context.Cause(ctx), context.Canceled)
	s.equal(context.Cause(s.workCtx), errLostAtClose)
	s.equal(context.Cause(s.ticket.Context()), errLostAtClose)
	s.equal(s.ticket.Err(), errLostAtClose)
	s.equal(s.ticket.Remaining(), "0s")
}

// expectWarning takes the lines that have been logged, and checks the only one that is about the close.
func (s *shutdown) expectWarning(text string) {
	s.Helper()
	var warnings []string
	for len(s.lines) > 0 {
		if line := <-s.lines; strings.Contains(line, "closed") {
			warnings = append(warnings, line)
		}
	}
	s.equal(len(warnings), 1)
	s.contains(errors.New(warnings[0]), text)
}

func (s *shutdown) expectHeld() {
	s.Helper()
	s.equal(s.now() < s.expiresAt, true)
	s.equal(s.releases, 0)
	s.equal(s.client.transport.closed.Load(), false)
}

func (s *shutdown) expectLoss(cause error) {
	s.Helper()
	s.expectWarning(warning("the closed client has lost its lock on "+s.keys) + fmt.Sprintf(" error=%q", cause))
	s.expectSilence()
	s.equal(s.releases, 0)
	s.equal(s.client.transport.closed.Load(), true)
}

// finish ends the work. The lock must be released, and the holder must learn only of the close.
func (s *shutdown) finish() {
	s.Helper()
	s.isDown = false
	close(s.endWork)
	s.serveFor(second)
	s.equal(s.releases, 1)
	err := errorOf(s.outcome)
	s.is(err, s.result)
	s.is(err, ErrClosed)
	s.equal(strings.HasSuffix(err.Error(), ErrClosed.Error()), true)
	s.expectSilence()
	s.expectNoLine(s.lines)
	s.equal(s.client.transport.closed.Load(), true)
}

func TestEveryLockRenewsAfterACloseUntilItIsReleased(t *testing.T) {
	scenarios := map[string]struct {
		options Options
		run     func(*shutdown)
	}{
		"close": {run: func(s *shutdown) {
			s.close()
			s.equal(len(s.lines), 1)
			s.expectWarning(stillHolds(s.keys))
			s.is(errorOf(s.acquire(Options{})), ErrClosed)
			s.serveFor(time.Minute)
			s.close()
			s.expectHeld()
		}},
		"short outage": {run: func(s *shutdown) {
			s.isDown = true
			s.serveFor(10 * second) // A renewal is in flight at the close.
			s.close()
			s.serveFor(25*second - s.now())
			s.isDown = false
			s.serveFor(time.Minute)
			s.expectWarning(stillHolds(s.keys))
			s.expectHeld()
		}},
		"late release": {run: func(s *shutdown) {
			s.close()
			s.expectWarning(stillHolds(s.keys))
			s.serveFor(10 * time.Minute)
			s.expectHeld()
		}},
		"maximum hold": {options: Options{MaxHold: 65 * second}, run: func(s *shutdown) {
			s.close()
			s.expectWarning(stillHolds(s.keys))
			s.serveFor(64*second - s.now())
			s.expectHeld()
			s.expectNoLine(s.lines)
			s.serveFor(second)
			s.expectLoss(ErrMaxHold)
		}},
		"long outage": {run: func(s *shutdown) {
			s.close()
			s.expectWarning(stillHolds(s.keys))
			s.dropUntil(30 * second)
			s.expectLoss(ErrExpired)
		}},
		"broken hold": {run: func(s *shutdown) {
			s.close()
			s.expectWarning(stillHolds(s.keys))
			s.isBroken = true
			s.serveFor(10 * second)
			s.expectLoss(ErrNotHeld)
		}},
		// No goroutine keeps a Go process alive, so the program can exit the moment that Close returns. By then the
		// warning must be written, and no release may be on its way.
		"exit without a release": {run: func(s *shutdown) {
			s.close()
			s.expectWarning(stillHolds(s.keys))
			synctest.Wait()
			s.equal(len(s.requests), 0)
			s.expectHeld()
		}},
	}
	for wayName, way := range ways() {
		for name, scenario := range scenarios {
			t.Run(wayName+"/"+name, func(t *testing.T) {
				simulate(t, Config{}, func(m *mock) {
					s := startShutdown(m, way, scenario.options)
					scenario.run(s)
					s.finish()
				})
			})
		}
	}
}
