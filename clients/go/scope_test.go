//go:build go1.25

package ticketing

import (
	"context"
	"errors"
	"runtime"
	"testing"
	"testing/synctest"
	"time"
)

var errWork = errors.New("disk full")

// withLock starts a scoped call on the key k and grants it. It returns a function that waits for the result.
func (m *mock) withLock(ctx context.Context, options Options, work Leader) func() error {
	m.Helper()
	result := spawn(func() (any, error) { return nil, m.client.WithLock(ctx, "k", options, work) })
	m.expect("acquire").grant(7, 0)
	return func() error { _, err := result(); return err }
}

func (m *mock) confirmRelease(wasHeld bool) {
	m.Helper()
	m.expect("release").respond(200, `{"released": %v}`, wasHeld)
}

func TestScopeSignalsStragglersAndThenReleases(t *testing.T) {
	for name, end := range map[string]func() error{
		"return": func() error { return nil },
		"error":  func() error { return errWork },
		"panic":  func() error { panic(errWork) },
		"goexit": func() error { runtime.Goexit(); return nil },
	} {
		simulate(t, Config{}, func(m *mock) {
			scopes, results := make(chan context.Context, 1), make(chan [2]any, 1)
			go func() {
				var err error
				defer func() { results <- [2]any{err, recover()} }()
				err = m.client.WithLock(m.Context(), "k", Options{}, func(ctx context.Context, _ *Ticket) error {
					scopes <- ctx
					return end()
				})
			}()
			m.expect("acquire").grant(7, 0)
			release := m.expect("release")
			m.is(context.Cause(<-scopes), ErrReleased)
			release.respond(200, `{"released": true}`)
			m.equal(<-results, map[string][2]any{"error": {errWork, nil}, "panic": {nil, errWork}}[name])
			m.expectSilence()
		})
	}
}

func TestCancelledScopeRenewsUntilItsWorkReturns(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		ctx, cancel := context.WithTimeout(m.Context(), second)
		defer cancel()
		result := m.withLock(ctx, Options{}, func(ctx context.Context, _ *Ticket) error {
			<-ctx.Done()
			time.Sleep(14 * second)
			return ctx.Err()
		})
		m.expect("renew").grant(7, 0)
		m.confirmRelease(true)
		m.equal(result(), context.DeadlineExceeded)
		m.equal(m.now(), 15*second)
	})
}

func TestScopeReportsALossWithTheErrorOfItsWork(t *testing.T) {
	for _, own := range []error{nil, errWork, context.Canceled, ErrMaxHold} {
		simulate(t, Config{}, func(m *mock) {
			result := m.withLock(m.Context(), Options{MaxHold: second}, func(ctx context.Context, _ *Ticket) error {
				<-ctx.Done()
				m.equal(context.Cause(ctx), ErrMaxHold)
				return own
			})
			m.confirmRelease(true)
			err := result()
			m.is(err, ErrMaxHold)
			m.equal(errors.Is(err, errWork), errors.Is(own, errWork))
			m.equal(errors.Is(err, context.Canceled), false)
		})
	}
}

func TestOnlyARefusedReleaseIsALossOfTheScope(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		result := m.withLock(m.Context(), Options{}, func(context.Context, *Ticket) error { return errWork })
		m.confirmRelease(false)
		err := result()
		m.is(err, ErrNotHeld)
		m.is(err, errWork)
		unconfirmed := m.withLock(m.Context(), Options{Lease: second}, func(context.Context, *Ticket) error { return nil })
		m.is(unconfirmed(), nil)
	})
}

func TestNilWorkSendsNothing(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		m.is(m.client.WithLock(m.Context(), "k", Options{}, nil), ErrInvalid)
		m.is(m.client.Campaign(m.Context(), "k", Options{}, nil), ErrInvalid)
		m.expectSilence()
	})
}

func TestCloseWaitsABoundedTimeForALeader(t *testing.T) {
	for cleanup, closedAt := range map[time.Duration]time.Duration{
		50 * time.Millisecond: 1050 * time.Millisecond, 4500 * time.Millisecond: 5500 * time.Millisecond,
		time.Minute: 5 * second,
	} {
		simulate(t, Config{}, func(m *mock) {
			result := spawn(func() (any, error) {
				return nil, m.client.Campaign(m.Context(), "k", Options{}, func(ctx context.Context, _ *Ticket) error {
					<-ctx.Done()
					time.Sleep(cleanup)
					return nil
				})
			})
			m.expect("acquire").grant(7, 0)
			synctest.Wait()
			closing := spawn(func() (time.Duration, error) { err := m.client.Close(); return m.now(), err })
			release := m.skipTo("release")
			m.equal(m.now(), cleanup)
			time.Sleep(second)
			release.respond(200, `{"released": true}`)
			at, _ := closing()
			m.equal(at, closedAt)
			_, err := result()
			m.is(err, ErrClosed)
		})
	}
}

func TestWorkMayCloseItsClient(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		result := m.withLock(m.Context(), Options{}, func(context.Context, *Ticket) error { return m.client.Close() })
		m.confirmRelease(true)
		err := result()
		m.is(err, ErrLost)
		m.is(err, ErrClosed)
	})
}

func TestCampaignReturnsTheLossOfAnotherLock(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		result := spawn(func() (any, error) {
			return nil, m.client.Campaign(m.Context(), "k", Options{}, func(context.Context, *Ticket) error { return ErrExpired })
		})
		m.expect("acquire").grant(7, 0)
		m.confirmRelease(true)
		_, err := result()
		m.is(err, ErrExpired)
	})
}

func TestAbandonedJobOrTermIsReleasedAndNotRecorded(t *testing.T) {
	for _, abandon := range []func(){runtime.Goexit, func() { panic(errWork) }} {
		simulate(t, Config{}, func(m *mock) {
			work := func(ctx context.Context, _ *Ticket) error {
				abandon()
				return ctx.Err()
			}
			go func() {
				defer func() { _ = recover() }()
				_, _ = m.client.Once(m.Context(), "k", 5, OnceOptions{}, work)
			}()
			m.expect("acquire").grant(7, 0)
			m.expectAdvance(0).checkpoint(4, 3)
			m.confirmRelease(true)
			go func() {
				defer func() { _ = recover() }()
				_ = m.client.Campaign(m.Context(), "k", Options{}, work)
			}()
			m.expect("acquire").grant(8, 0)
			m.confirmRelease(true)
			m.expectSilence()
		})
	}
}

func TestRepeatedCancellationDoesNotCutARollbackShort(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		outer, cancelOuter := context.WithTimeout(m.Context(), 2*second)
		defer cancelOuter()
		inner, cancelInner := context.WithTimeout(outer, second)
		defer cancelInner()
		result := m.withLock(inner, Options{}, func(ctx context.Context, ticket *Ticket) error {
			<-ctx.Done()
			sleep(ticket.Context(), time.Minute)
			return ticket.Err()
		})
		m.serveUntilRelease()
		m.equal([]any{result(), m.now()}, []any{nil, "1m1s"})
	})
}

func TestSimulatedTimeLeavesOtherClientsWorking(t *testing.T) {
	config, _ := grantingServer(t)
	client := newClient(t, config)
	earlier, err := client.Acquire(t.Context(), "earlier", Options{})
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		simulated := newClient(t, config)
		m := &mock{T: t, client: simulated, requests: make(chan exchange, 10)}
		simulated.transport.pool = m
		result := m.withLock(t.Context(), Options{}, succeed)
		m.confirmRelease(true)
		m.is(result(), nil)
	})
	if err := errors.Join(earlier.Err(), client.WithLock(t.Context(), "later", Options{}, succeed)); err != nil {
		t.Fatal(err)
	}
}
