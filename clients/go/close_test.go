//go:build go1.25

package ticketing

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"
)

const stillRunning = `WARN msg="ticketing: work is still running after Close; ` +
	`its lock, unless lost, renews until the work returns" key=k`

// workUntil returns work that ignores its context.
func workUntil(end task) Leader {
	return func(context.Context, *Ticket) error {
		<-end
		return nil
	}
}

// closeUnderWork closes the client once the work has started, and checks that this takes 5 s.
func (m *mock) closeUnderWork() {
	m.Helper()
	synctest.Wait()
	start := m.now()
	m.is(m.client.Close(), nil)
	m.equal(m.now()-start, 5*second)
}

func TestClosedClientRenewsUntilItsWorkReturns(t *testing.T) {
	calls := map[string]func(*mock, Leader) error{
		"lock":     func(m *mock, work Leader) error { return m.client.WithLock(m.Context(), "k", Options{}, work) },
		"campaign": func(m *mock, work Leader) error { return m.client.Campaign(m.Context(), "k", Options{}, work) },
		"job": func(m *mock, work Leader) error {
			_, err := m.client.Once(m.Context(), "k", 5, OnceOptions{}, work)
			return err
		},
	}
	for name, call := range calls {
		simulate(t, Config{}, func(m *mock) {
			lines := m.captureLog()
			end := make(task)
			result := spawn(func() (any, error) { return nil, call(m, workUntil(end)) })
			m.expect("acquire").grant(7, 0)
			if name == "job" {
				m.expectAdvance(0).checkpoint(4, 3)
			}
			m.closeUnderWork()
			m.equal(len(lines), 1)
			m.expectLog(lines, stillRunning)
			for m.now() < 2*time.Minute {
				m.expect("renew").grant(7, 0)
			}
			m.closeUnderWork()
			m.equal(m.client.transport.closed.Load(), false)
			close(end)
			m.confirmRelease(true)
			_, err := result()
			m.is(err, ErrClosed)
			m.expectSilence()
			m.expectNoLine(lines)
			m.equal(m.client.transport.closed.Load(), true)
		})
	}
}

func TestTicketEndsAtCloseAlthoughItsHoldRenews(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		time.AfterFunc(1500*millisecond, func() { m.client.Close() })
		result := m.withLock(m.Context(), Options{}, func(ctx context.Context, ticket *Ticket) error {
			for ticket.Remaining() > 0 {
				time.Sleep(second)
			}
			stoppedAt := m.now()
			time.Sleep(time.Minute)
			return fmt.Errorf("%v %v, %w, %w", stoppedAt, ticket.Remaining(), ticket.Err(), context.Cause(ctx))
		})
		m.expect("renew").grant(7, 0)
		m.serveUntilRelease()
		m.equal(result(), fmt.Sprintf("2s 0s, %v, %[1]v", errLostAtClose))
	})
}

func TestWorkThatClosesItsClientKeepsItsHold(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		result := m.withLock(m.Context(), Options{Lease: 3 * second}, func(context.Context, *Ticket) error {
			return m.client.Close()
		})
		for m.now() < 4*second {
			m.expect("renew").grant(7, 0)
		}
		m.serveUntilRelease()
		m.is(result(), ErrClosed)
	})
}

func TestRenewalSurvivesACloseAndAnOutage(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		end := make(task)
		result := m.withLock(m.Context(), Options{Grace: 15 * second}, workUntil(end))
		m.expect("renew")
		m.closeUnderWork()
		m.dropUntil(25 * second)
		for m.now() < time.Minute {
			m.expect("renew").grant(7, 0)
		}
		close(end)
		m.confirmRelease(true)
		// The outage lasted into the grace, but the close came first.
		m.equal(result(), errLostAtClose)
	})
}

func TestLossOrMaxHoldEndsTheRenewalAfterAClose(t *testing.T) {
	for loss, lose := range map[error]func(*mock){
		ErrNotHeld: func(m *mock) { m.expect("renew").refuse(409, "not_held") },
		ErrExpired: func(m *mock) { m.dropUntil(30 * second) },
		ErrMaxHold: func(m *mock) { m.expect("renew").grant(7, 0) },
	} {
		simulate(t, Config{}, func(m *mock) {
			lines := m.captureLog()
			end := make(task)
			result := m.withLock(m.Context(), Options{MaxHold: 35 * second}, workUntil(end))
			m.closeUnderWork()
			lose(m)
			m.expectSilence()
			m.equal(m.client.transport.closed.Load(), true)
			var last string
			for len(lines) > 0 {
				last = <-lines
			}
			m.contains(errors.New(last), fmt.Sprintf(`has lost its lock" key=k error=%q`, loss))
			close(end)
			m.confirmRelease(true)
			m.equal(result(), errLostAtClose)
		})
	}
}

func TestCloseWarnsOfWorkThatHasLostItsLock(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		end := make(task)
		result := m.withLock(m.Context(), Options{}, workUntil(end))
		m.expect("renew").refuse(409, "not_held")
		m.closeUnderWork()
		m.expectOnlyLine(lines, stillRunning)
		m.expectSilence()
		close(end)
		m.confirmRelease(false)
		m.is(result(), ErrNotHeld)
	})
}

func TestCloseNeitherRenewsNorReportsABareTicketOrFinishedWork(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		m.hold(Options{})
		var signalledAt time.Duration
		result := m.withLock(m.Context(), Options{}, m.timeSignal(&signalledAt))
		time.AfterFunc(second, func() { m.client.Close() })
		m.confirmRelease(true)
		m.is(result(), ErrClosed)
		m.equal(signalledAt, second)
		m.expectSilence()
		m.expectNoLine(lines)
	})
}

func TestGrantThatRacesACloseStartsNoWorkAndIsNotRenewed(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		// These are the steps of a scoped call, with a close between the first two.
		ticket := m.hold(Options{})
		m.client.Close()
		m.is(ticket.interruption(ticket.bind(m.Context())), ErrClosed)
		m.expectSilence()
		m.expectNoLine(lines)
	})
}

func TestBlockedLoggerDelaysCloseOnlyBriefly(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := make(logLines)
		m.client.transport.logger = slog.New(slog.NewTextHandler(lines, nil))
		end := make(task)
		result := m.withLock(m.Context(), Options{}, workUntil(end))
		synctest.Wait()
		m.client.Close()
		m.equal(m.now(), 5500*millisecond)
		m.expectLog(lines, stillRunning)
		close(end)
		m.confirmRelease(true)
		m.is(result(), ErrClosed)
	})
}
