//go:build go1.25

package ticketing

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// warning returns a message as the text handler of slog writes it.
func warning(message string) string { return fmt.Sprintf("WARN msg=%q", "ticketing: "+message) }

func stillHolds(keys string) string {
	return warning("the client has closed, but still holds " + keys +
		"; each lock renews until it is released, so release even a lost ticket")
}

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

func TestCloseDoesNotWarnOfALockThatWasAlreadyLost(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		end := make(task)
		result := m.withLock(m.Context(), Options{}, workUntil(end))
		m.expect("renew").refuse(409, "not_held")
		m.closeUnderWork()
		m.expectNoLine(lines)
		m.expectSilence()
		close(end)
		m.confirmRelease(false)
		m.is(result(), ErrNotHeld)
	})
}

func TestCloseNeitherRenewsNorReportsFinishedWork(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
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

func TestGrantThatRacesACloseStartsNoWorkAndIsReleased(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		// These are the steps of a scoped call, with a close between the first two.
		running := m.client.calls.add([]string{"k"})
		ticket := m.hold(Options{})
		closing := spawn(func() (any, error) { return nil, m.client.Close() })
		synctest.Wait()
		m.is(ticket.interruption(ticket.bind(m.Context())), ErrClosed)
		finishing := spawn(func() (any, error) { return nil, ticket.finish() })
		m.confirmRelease(true)
		m.is(errorOf(finishing), ErrClosed)
		m.client.calls.remove([]string{"k"}, running)
		m.is(errorOf(closing), nil)
		m.expectSilence()
		m.expectNoLine(lines)
	})
}

func TestGrantThatArrivesDuringACloseIsCancelled(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		result := m.acquire(Options{})
		acquire := m.expect("acquire")
		closing := spawn(func() (any, error) { return nil, m.client.Close() })
		cancel := m.expect("cancel")
		acquire.grant(7, 0)
		cancel.respond(200, `{"cancelled": "hold"}`)
		m.is(errorOf(result), ErrClosed)
		m.is(errorOf(closing), nil)
		m.expectSilence()
		m.expectNoLine(lines)
	})
}

func TestCloseDoesNotWarnOfATicketThatIsReleasedWhileItWaits(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		early := m.hold(Options{})
		late := m.hold(Options{})
		releasing := spawn(func() (any, error) { return nil, early.Release(m.Context()) })
		slow := m.expect("release")
		closing := spawn(func() (any, error) { return nil, m.client.Close() })
		time.Sleep(second)
		go func() { m.confirmRelease(true) }()
		m.equal(late.Release(m.Context()), errLostAtClose)
		slow.respond(200, `{"released": true}`)
		m.is(errorOf(releasing), nil)
		m.is(errorOf(closing), nil)
		m.expectSilence()
		m.expectNoLine(lines)
	})
}

func TestCloseNamesThreeKeysAndCountsTheRest(t *testing.T) {
	for held, want := range map[string]string{
		"a a":       `"a"`,
		"c a b":     `"a", "b", "c"`,
		"e d c b a": `"a", "b", "c" and 2 more`,
	} {
		simulate(t, Config{}, func(m *mock) {
			lines := m.captureLog()
			for key := range strings.FieldsSeq(held) {
				result := spawn(func() (*Ticket, error) { return m.client.Acquire(m.Context(), key, Options{Shared: true}) })
				m.expect("acquire").grant(7, 0)
				m.is(errorOf(result), nil)
			}
			go m.client.Close()
			m.is(m.client.Close(), nil)
			m.equal(len(lines), 1)
			m.expectOnlyLine(lines, stillHolds(want))
		})
	}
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
		m.expectLog(lines, stillHolds(`"k"`))
		close(end)
		m.confirmRelease(true)
		m.is(result(), ErrClosed)
	})
}
