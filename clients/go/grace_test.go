//go:build go1.25

package ticketing

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

const millisecond = time.Millisecond

// skipTo returns the next request for an operation, and leaves those before it unanswered.
func (m *mock) skipTo(operation string) exchange {
	for {
		e := <-m.requests
		if e.operation == operation {
			return e
		}
	}
}

// dropUntil leaves all requests unanswered until the given time.
func (m *mock) dropUntil(end time.Duration) {
	time.Sleep(end - m.now())
	synctest.Wait()
	for len(m.requests) > 0 {
		<-m.requests
	}
}

// timeSignal returns work that stores the time of its signal.
func (m *mock) timeSignal(at *time.Duration) Leader {
	return func(ctx context.Context, _ *Ticket) error {
		<-ctx.Done()
		*at = m.now()
		return ctx.Err()
	}
}

// grantLate starts a scoped call whose grant arrives with the given validity left.
func (m *mock) grantLate(options Options, left time.Duration, work Leader) func() (any, error) {
	result := spawn(func() (any, error) { return nil, m.client.WithLock(m.Context(), "k", options, work) })
	e := m.expect("acquire")
	const format = `{"token": 7, "request_id": "%v", "waited": 0, "valid_for": %v}`
	e.respond(200, format, e.body["request_id"], (left + timerMargin).Seconds())
	return result
}

func TestWorkIsSignalledAGraceBeforeTheValidityEnds(t *testing.T) {
	for options, want := range map[Options]time.Duration{
		{Lease: 10 * second}:                                               8950 * millisecond,
		{Lease: 100 * second}:                                              94950 * millisecond,
		{Lease: 10 * second, Grace: 5 * second}:                            4950 * millisecond,
		{Lease: 10 * second, Grace: NoGrace}:                               9950 * millisecond,
		{Lease: 10 * second, MinWorkBudget: 9500 * millisecond}:            9500 * millisecond,
		{Lease: 10 * second, MinWorkBudget: 7 * second, Grace: 5 * second}: 7 * second,
	} {
		simulate(t, Config{}, func(m *mock) {
			var at time.Duration
			result := m.withLock(m.Context(), options, m.timeSignal(&at))
			m.skipTo("release").respond(200, `{"released": true}`)
			err := result()
			m.equal([]any{options, at}, []any{options, want})
			m.is(err, ErrExpired)
			m.equal(errors.Is(err, context.Canceled), false)
		})
	}
}

func TestRenewalIsRepeatedBeforeTheSignalAndDuringTheGrace(t *testing.T) {
	type outage struct{ grace, end, deadline time.Duration }
	for _, outage := range []outage{
		{grace: 5 * second, end: 3400 * millisecond, deadline: 4950 * millisecond},
		{grace: second, end: 9200 * millisecond, deadline: 9950 * millisecond},
	} {
		simulate(t, Config{}, func(m *mock) {
			stop := make(chan struct{})
			work := func(context.Context, *Ticket) error {
				<-stop
				return nil
			}
			result := m.withLock(m.Context(), Options{Lease: 10 * second, Grace: outage.grace}, work)
			m.dropUntil(outage.end)
			time.Sleep(outage.deadline - m.now() - millisecond)
			synctest.Wait()
			m.equal(len(m.requests) > 0, true)
			close(stop)
			m.skipTo("release").respond(200, `{"released": true}`)
			m.equal(errors.Is(result(), ErrLost), outage.grace == second)
		})
	}
}

func TestInvalidGraceSendsNothing(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		for _, grace := range []time.Duration{-1, 15*second + 1} {
			options := Options{Grace: grace}
			m.is(m.client.WithLock(m.Context(), "k", options, succeed), ErrInvalid)
			m.is(m.client.Campaign(m.Context(), "k", options, succeed), ErrInvalid)
			_, err := m.client.Once(m.Context(), "k", 1, OnceOptions{Options: options}, succeed)
			m.is(err, ErrInvalid)
		}
		for _, grace := range []time.Duration{second, NoGrace} {
			m.is(errorOf(m.acquire(Options{Grace: grace})), ErrInvalid)
		}
		m.expectSilence()
	})
}

func TestSignalIsFinalButTheTicketRenewsForTheRollback(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		options := Options{Lease: 12 * second, Grace: 4 * second}
		result := m.withLock(m.Context(), options, func(ctx context.Context, ticket *Ticket) error {
			<-ctx.Done()
			m.is(context.Cause(ctx), ErrLost)
			m.equal(ticket.Remaining(), 4*second)
			time.Sleep(time.Minute)
			m.is(ticket.Err(), nil)
			m.is(ticket.Context().Err(), nil)
			return errWork
		})
		m.dropUntil(9 * second)
		m.serveUntilRelease()
		err := result()
		m.is(err, errWork)
		m.is(err, ErrExpired)
		m.equal(err, "lock lost: no renewal was confirmed in time; the work failed: disk full")
		m.equal(m.now(), "1m7.95s")
	})
}

func TestRenewalMovesTheSignal(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		var at time.Duration
		result := m.withLock(m.Context(), Options{}, m.timeSignal(&at))
		m.expect("renew").grant(7, 0)
		m.equal(m.now(), "9.95s")
		m.skipTo("release").respond(200, `{"released": true}`)
		m.is(result(), ErrExpired)
		m.equal(at, "36.9s")
	})
}

func TestHealthyScopeReachesItsMaximumHold(t *testing.T) {
	for hold := 20 * second; hold < 45*second; hold += 950 * millisecond {
		simulate(t, Config{}, func(m *mock) {
			var at time.Duration
			result := m.withLock(m.Context(), Options{MaxHold: hold, Grace: 15 * second}, m.timeSignal(&at))
			m.serveUntilRelease()
			m.is(result(), ErrMaxHold)
			m.equal(at, hold)
		})
	}
}

func TestLateGrantIsRenewedToFitBudgetAndGrace(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		result := m.grantLate(Options{MinWorkBudget: 22 * second}, 24*second, func(_ context.Context, ticket *Ticket) error {
			m.equal(ticket.Remaining(), "29.95s")
			return nil
		})
		m.expect("renew").grant(7, 0)
		m.confirmRelease(true)
		m.is(errorOf(result), nil)
	})
}

func TestGraceShrinksIfALateGrantCannotBeRenewed(t *testing.T) {
	for left, want := range map[time.Duration]time.Duration{24 * second: 23 * second, 22010 * millisecond: 22 * second} {
		simulate(t, Config{}, func(m *mock) {
			var at time.Duration
			result := m.grantLate(Options{MinWorkBudget: 22 * second}, left, m.timeSignal(&at))
			m.skipTo("release").respond(200, `{"released": true}`)
			m.is(errorOf(result), ErrExpired)
			m.equal(at, want)
		})
	}
}

func TestWorkThatIsAlreadySignalledDoesNotStart(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		result := m.grantLate(Options{}, 2*second, m.forbidden)
		m.skipTo("release").respond(200, `{"released": true}`)
		m.is(errorOf(result), ErrExpired)
	})
}

func TestWorkThatEndsUnsignalledWithinTheGraceHasSucceeded(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		result := m.withLock(m.Context(), Options{}, func(context.Context, *Ticket) error {
			m.suspend(28 * second)
			return nil
		})
		m.confirmRelease(true)
		m.is(result(), nil)
	})
}

func TestSignalledJobIsNotRecorded(t *testing.T) {
	for _, atMostOnce := range []bool{false, true} {
		simulate(t, Config{}, func(m *mock) {
			call := m.once(m.Context(), OnceOptions{AtMostOnce: atMostOnce}, func(ctx context.Context, _ *Ticket) error {
				<-ctx.Done()
				return nil
			})
			m.expectAdvance(0).checkpoint(4, 3)
			if atMostOnce {
				m.expectAdvance(5).checkpoint(5, 7)
			}
			m.skipTo("release").respond(200, `{"released": true}`)
			result, err := call()
			m.is(err, ErrExpired)
			m.equal([]any{result.Status, errors.Is(err, ErrUnrecorded), m.now()}, []any{"", !atMostOnce, "26.95s"})
		})
	}
}

func TestRecordMayUseTheWholeValidity(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		call := m.once(m.Context(), OnceOptions{}, succeed)
		m.expectAdvance(0).checkpoint(4, 3)
		m.dropUntil(27 * second)
		m.skipTo("advance").checkpoint(5, 7)
		m.skipTo("release").respond(200, `{"released": true}`)
		result, err := call()
		m.equal([]any{result.Status, err}, []any{Ran, nil})
	})
}

func TestCampaignQueuesAgainAfterTheSignal(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		result := spawn(func() (terms []uint64, _ error) {
			err := m.client.Campaign(m.Context(), "k", Options{}, func(ctx context.Context, ticket *Ticket) error {
				terms = append(terms, ticket.Token())
				if len(terms) == 1 {
					<-ctx.Done()
				}
				return nil
			})
			return terms, err
		})
		m.expect("acquire").grant(7, 0)
		m.skipTo("release").respond(200, `{"released": true}`)
		m.equal(m.now(), "26.95s")
		m.expect("acquire").grant(8, -28) // too late for a term
		m.skipTo("release").respond(200, `{"released": true}`)
		m.skipTo("acquire").grant(9, 0)
		m.confirmRelease(true)
		terms, err := result()
		m.equal([]any{terms, err}, []any{[]uint64{7, 9}, nil})
	})
}

func TestReleaseThatIsDelayedPastTheValidityIsNoLoss(t *testing.T) {
	options := Options{Lease: second}
	for delay, want := range map[time.Duration]error{900 * millisecond: ErrNotHeld, 1500 * millisecond: nil} {
		simulate(t, Config{}, func(m *mock) {
			result := m.withLock(m.Context(), options, succeed)
			release := m.expect("release")
			time.Sleep(delay)
			release.respond(200, `{"released": false}`)
			m.is(result(), want)
		})
	}
	simulate(t, Config{}, func(m *mock) {
		campaign := spawn(func() (any, error) { return nil, m.client.Campaign(m.Context(), "k", options, succeed) })
		m.expect("acquire").grant(7, 0)
		release := m.expect("release")
		time.Sleep(1500 * millisecond)
		release.respond(200, `{"released": false}`)
		m.expectSilence()
		m.is(errorOf(campaign), nil)

		ticket := m.hold(options)
		explicit := spawn(func() (any, error) { return nil, ticket.Release(m.Context()) })
		release = m.expect("release")
		time.Sleep(1500 * millisecond)
		release.respond(200, `{"released": false}`)
		m.is(errorOf(explicit), ErrNotHeld)
	})
}
