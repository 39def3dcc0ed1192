//go:build go1.25

package ticketing

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

const stillWaiting = `{"code": "still_waiting", "definite": false}`

// onlyLine returns the one warning that has been logged since the last was read.
func (m *mock) onlyLine(lines logLines) string {
	m.Helper()
	synctest.Wait()
	m.equal(len(lines), 1)
	return <-lines
}

func (m *mock) expectOnlyLine(lines logLines, text string) {
	m.Helper()
	m.contains(errors.New(m.onlyLine(lines)), text)
}

func (m *mock) expectNoLine(lines logLines) {
	m.Helper()
	synctest.Wait()
	if len(lines) > 0 {
		m.Fatalf("got the log line %q, want none", <-lines)
	}
}

// giveUpAfter makes an acquire whose caller gives up, and checks that it returns the context's own error.
func (m *mock) giveUpAfter(timeout time.Duration) {
	m.Helper()
	ctx, cancel := context.WithTimeout(m.Context(), timeout)
	defer cancel()
	_, err := m.client.Acquire(ctx, "k", Options{Wait: time.Minute})
	m.equal(err, context.DeadlineExceeded)
}

// failFor makes a call while the nodes a and b refuse connections.
func (m *mock) failFor(duration time.Duration) {
	m.Helper()
	m.setDead("a", "b")
	m.giveUpAfter(duration)
	m.setDead()
}

func (m *mock) getResponse() {
	m.Helper()
	result := m.holders()
	m.expect("watch").respond(200, freeKey)
	m.is(errorOf(result), nil)
}

// serve answers every request until the test ends.
func (m *mock) serve(answer func(exchange)) {
	go func() {
		for {
			select {
			case e := <-m.requests:
				answer(e)
			case <-m.Context().Done():
				return
			}
		}
	}()
}

func (m *mock) queryFor(timeout time.Duration) {
	m.Helper()
	ctx, cancel := context.WithTimeout(m.Context(), timeout)
	defer cancel()
	_, err := m.client.Holders(ctx, "k")
	m.is(err, context.DeadlineExceeded)
}

func TestOutageIsLoggedOnceAMinuteAlthoughEachCallIsShort(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		m.failFor(second)
		m.failFor(900 * millisecond)
		m.expectNoLine(lines)
		m.failFor(second)
		m.expectOnlyLine(lines, "connection refused")
		for range 59 {
			m.failFor(second)
		}
		m.expectNoLine(lines)
		m.failFor(2 * second)
		m.expectOnlyLine(lines, "retrying acquire")
	})
}

func TestFailureIsLoggedBeforeItsRetry(t *testing.T) {
	simulate(t, oneNode, func(m *mock) {
		lines := m.captureLog()
		m.failFor(millisecond)
		time.Sleep(59 * second)
		m.failFor(millisecond)
		m.expectOnlyLine(lines, "connection refused")
	})
}

func TestFailedCancelStartsAnOutage(t *testing.T) {
	simulate(t, oneNode, func(m *mock) {
		lines := m.captureLog()
		m.giveUpAfter(second)
		m.skipTo("cancel").respond(503, `{"code": "unavailable", "definite": false}`)
		time.Sleep(1900 * millisecond)
		m.expectNoLine(lines)
		m.setDead("a")
		time.Sleep(100 * millisecond)
		m.queryFor(millisecond)
		m.expectOnlyLine(lines, "retrying watch")
	})
}

func TestNeitherCancellationNorBusyCountsAsAFailure(t *testing.T) {
	for _, answer := range []func(exchange){func(exchange) {}, func(e exchange) { e.refuse(429, "busy") }} {
		simulate(t, oneNode, func(m *mock) {
			lines := m.captureLog()
			m.serve(answer)
			for range 5 {
				m.queryFor(second)
			}
			m.failFor(second)
			m.expectNoLine(lines)
		})
	}
}

func TestTimeoutsOnAHeldKeyAreNotLogged(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		m.serve(func(e exchange) {
			switch {
			case e.operation == "cancel":
				e.respond(200, `{"cancelled": "waiter"}`)
			case e.route == "batch":
				e.respond(409, stillWaiting)
			case e.body["poll"] == nil:
				e.refuse(409, "locked")
			}
		})
		for range 5 {
			m.giveUpAfter(second)
			m.is(errorOf(m.acquire(Options{Wait: 500 * millisecond})), ErrLocked)
		}
		m.expectNoLine(lines)
	})
}

func TestShortOutagesAreNotLogged(t *testing.T) {
	for name, separate := range map[string]func(*mock){
		"response":    (*mock).getResponse,
		"long pause":  func(*mock) { time.Sleep(61 * second) },
		"final error": (*mock).refuseAcquire,
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, Config{}, func(m *mock) {
				lines := m.captureLog()
				m.failFor(1900 * millisecond)
				separate(m)
				m.failFor(1900 * millisecond)
				m.expectNoLine(lines)
			})
		})
	}
}

func (m *mock) refuseAcquire() {
	m.Helper()
	result := m.acquire(Options{})
	m.expect("acquire").refuse(409, "locked")
	m.is(errorOf(result), ErrLocked)
}

func TestStillWaitingEndsAnOutage(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		m.failFor(1900 * millisecond)
		result := m.acquire(Options{Wait: time.Minute})
		m.expect("acquire").respond(409, stillWaiting)
		poll := m.expect("acquire")
		m.failFor(1900 * millisecond)
		m.expectNoLine(lines)
		poll.refuse(409, "locked")
		m.is(errorOf(result), ErrLocked)
	})
}

func TestRenewalThatKeepsGettingBusyIsLogged(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		m.hold(Options{})
		for m.now() < 13*second {
			m.expect("renew").refuse(429, "busy")
		}
		m.expectOnlyLine(lines, ": busy")
	})
}

func TestWarningNamesASilentSurvivorThatIsListedLast(t *testing.T) {
	config := Config{URLs: []string{"http://a", "http://b", "http://c"}}
	simulate(t, config, func(m *mock) {
		lines := m.captureLog()
		m.setDead("a", "b")
		for range 12 {
			m.giveUpAfter(500 * millisecond)
		}
		line := m.onlyLine(lines)
		m.equal(strings.Contains(line, "http://c: no response"), true)
		m.hints(line, 1, 0)
	})
}

func TestCallThatHasNotTriedEveryAddressDoesNotWarn(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		m.failFor(millisecond)
		time.Sleep(3 * second)
		m.setDead(m.client.transport.preferred.Load().endpoint.host)
		m.queryFor(second)
		m.expectNoLine(lines)
	})
}

// campaign starts a campaign whose leader fails when it is deposed, and resigns if it has token 9. It returns a
// function that ends the campaign.
func (m *mock) campaign(options Options) (resign func()) { return m.campaignFor("k", options) }

func (m *mock) campaignFor(key string, options Options) (resign func()) {
	lead := func(ctx context.Context, ticket *Ticket) error {
		if ticket.Token() == 9 {
			return nil
		}
		<-ctx.Done()
		return errWork
	}
	result := spawn(func() (any, error) { return nil, m.client.Campaign(m.Context(), key, options, lead) })
	return func() {
		m.Helper()
		m.expect("acquire").grant(9, 0)
		m.confirmRelease(true)
		m.is(errorOf(result), nil)
	}
}

func TestLostTermHasItsOwnLimitOfOneWarningAMinute(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		resign := m.campaign(Options{})
		m.expect("acquire").grant(7, 0)
		release := m.skipTo("release")
		m.expectOnlyLine(lines, "retrying renew")
		release.respond(200, `{"released": false}`)
		m.expectOnlyLine(lines, "no renewal was confirmed in time; the work failed: disk full")
		// Each of these terms lasts 10 s.
		for range 7 {
			m.expectNoLine(lines)
			m.expect("acquire").grant(7, 0)
			m.expect("renew").refuse(409, "not_held")
			m.confirmRelease(false)
		}
		m.expectOnlyLine(lines, "not held at the server; the work failed: disk full")
		resign()
	})
}

func TestLostTermsOfAllKeysShareALimitAndNameTheirKey(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		for _, key := range []string{"a\"\x1b", "b"} {
			resign := m.campaignFor(key, Options{})
			m.expect("acquire").grant(7, 0)
			m.expect("renew").refuse(409, "not_held")
			m.confirmRelease(false)
			resign()
		}
		// The log handler quotes the whole error again.
		m.expectOnlyLine(lines, `disk full (key \"a\\\"\\x1b\")"`+"\n")
	})
}

func TestCandidateOutlastsTheLongestWaitWithoutAWarning(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		resign := m.campaign(Options{})
		for range 3 {
			poll := m.expect("acquire")
			m.equal(poll.body["wait"], 65535)
			m.suspend(MaxWait)
			poll.respond(409, stillWaiting)
		}
		resign()
		m.expectNoLine(lines)
	})
}

func TestTermThatReachesItsMaximumHoldSharesTheLimitOfRetries(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		m.failFor(3 * second)
		m.expectOnlyLine(lines, "retrying acquire")
		resign := m.campaign(Options{MaxHold: second})
		m.expect("acquire").grant(7, 0)
		m.confirmRelease(true)
		m.expectNoLine(lines)
		m.suspend(time.Minute)
		m.expect("acquire").grant(7, 60)
		m.confirmRelease(true)
		m.expectOnlyLine(lines, `maximum hold reached; the work failed: disk full (key \"k\")`)
		resign()
	})
}
