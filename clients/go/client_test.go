//go:build go1.25

package ticketing

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

const second = time.Second

func TestInvalidArgumentsSendNothing(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		for _, options := range []Options{
			{Wait: -1},
			{Wait: MaxWait + 1},
			{Lease: -1},
			{Lease: second - 1},
			{MinWorkBudget: 30 * second},
			{Lease: 250*second + 1},
			{MinWorkBudget: 31 * second},
			{MaxHold: -1},
			{MaxHold: second, MinWorkBudget: 2 * second},
			{Label: strings.Repeat("é", 65)},
			{Limit: 65536},
			{Limit: 2, Shared: true},
		} {
			_, err := m.acquire(options)()
			m.is(err, ErrInvalid)
		}
		for _, keys := range [][]string{nil, {""}, {"a b"}, {"\xff"}, {"a", "b"}} {
			_, err := m.client.AcquireAll(m.Context(), keys, Options{Shared: true})
			m.is(err, ErrInvalid)
		}
		m.expectSilence()
	})
}

func TestLongWaitKeepsItsPositionAndLease(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		result := m.acquire(Options{Wait: time.Hour})
		e := m.expect("acquire")
		id := e.body["request_id"]
		for turn := 1; turn <= 1000; turn++ {
			time.Sleep(second)
			e.respond(409, `{"code": "still_waiting", "definite": false, "position": "p%d"}`, turn)
			e = m.expect("acquire")
			m.equal(e.body, object{
				"key": "k", "lease": 30, "label": defaultLabel(), "request_id": id, "wait": 3600 - turn, "poll": 10,
				"position": fmt.Sprint("p", turn),
			})
		}
		time.Sleep(3 * second)
		e.grant(math.MaxUint64, 1)
		ticket, err := result()
		m.is(err, nil)
		m.equal(ticket.Token(), uint64(math.MaxUint64))
		m.equal(ticket.Remaining(), "27.95s")
		m.equal(m.expect("renew").body["token"], uint64(math.MaxUint64))
	})
}

func TestAcquireLeavesAFrozenNode(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		result := m.acquire(Options{Wait: 10 * second})
		frozen, next := m.expect("acquire"), m.expect("acquire")
		m.equal([]any{next.node, next.body["wait"]}, []any{"b", 7})
		m.equal(next.body["request_id"], frozen.body["request_id"])
		frozen.respond(409, `{"code": "superseded", "definite": false}`)
		synctest.Wait()
		m.equal(len(m.requests), 0)
		next.grant(7, 0)
		_, err := result()
		m.is(err, nil)
		m.equal(m.expect("renew").node, "b")
	})
}

func TestLockedNamesTheBlocker(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		result := m.acquire(Options{})
		m.expect("acquire").respond(409, `{"code": "locked", "definite": true,
			"blocker": {"key": "k", "holders": 1, "waiting": 2, "token": 7, "label": "job", "age": 1.5}}`)
		_, err := result()
		m.is(err, ErrLocked)
		var refusal *ServerError
		m.equal(errors.As(err, &refusal), true)
		m.equal(*refusal.Blocker, Blocker{"k", 1, 2, 7, "job", 1500 * time.Millisecond, false})
		m.expectSilence()
	})
}

func TestOnlyASentAcquireIsIndeterminate(t *testing.T) {
	for refusing, want := range map[bool]error{true: ErrUnavailable, false: ErrIndeterminate} {
		simulate(t, Config{}, func(m *mock) {
			m.refusing = refusing
			_, err := m.acquire(Options{})()
			m.is(err, want)
			m.equal(errors.Is(err, ErrUnavailable), refusing)
		})
	}
}

func TestCancelledAcquireIsWithdrawnBeforeCloseReturns(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		ctx, cancel := context.WithTimeout(m.Context(), second)
		defer cancel()
		_, err := m.client.Acquire(ctx, "k", Options{Wait: time.Minute})
		m.is(err, context.DeadlineExceeded)
		id, withdrawal := m.expect("acquire").body["request_id"], m.expect("cancel")
		m.equal(withdrawal.body["request_id"], id)
		time.AfterFunc(second, func() { withdrawal.respond(200, `{"cancelled": "waiter"}`) })
		m.is(m.client.Close(), nil)
		m.equal(m.now(), 2*second)
	})
}

func TestGrantBelowTheBudgetIsRenewedOrWithdrawn(t *testing.T) {
	for delay, want := range map[time.Duration]error{0: nil, 1500 * time.Millisecond: ErrInsufficientLease} {
		simulate(t, Config{}, func(m *mock) {
			result := m.acquire(Options{MinWorkBudget: 29 * second})
			e := m.expect("acquire")
			time.Sleep(second)
			e.grant(7, 0)
			e = m.expect("renew")
			time.Sleep(delay)
			e.grant(7, 0)
			if want != nil {
				m.expect("cancel").respond(200, `{"cancelled": "hold"}`)
			}
			_, err := result()
			m.is(err, want)
		})
	}
}

func TestRenewalSurvivesErrorsAndASlowNode(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		ticket := m.hold(Options{})
		m.expect("renew").refuse(429, "busy")
		m.expect("renew").respond(502, "<html>")
		slow := m.expect("renew")
		m.expect("renew")
		slow.grant(7, 0)
		synctest.Wait()
		m.equal(ticket.Remaining(), "27.95s")
	})
}

func TestRenewalSurvivesDeadIdleConnections(t *testing.T) {
	for _, resetting := range []bool{false, true} {
		simulate(t, Config{}, func(m *mock) {
			ticket := m.hold(Options{})
			m.mutex.Lock()
			m.deadConnections, m.resetting = 100, resetting
			m.mutex.Unlock()
			m.expect("renew").grant(7, 0)
			synctest.Wait()
			m.equal(ticket.Remaining(), "29.95s")
		})
	}
}

func TestTicketExpiresBeforeTheLease(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		ticket := m.hold(Options{})
		<-ticket.Context().Done()
		m.equal(m.now(), "29.95s")
		synctest.Wait() // A copy of the renewal is due at the same instant.
		for len(m.requests) > 0 {
			m.expect("renew").grant(7, 0)
		}
		m.expectSilence()
		m.is(context.Cause(ticket.Context()), ErrExpired)
		m.equal(ticket.Remaining(), "0s")
	})
}

func TestSuspendCountsAgainstTheLease(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		ticket := m.hold(Options{})
		m.suspend(time.Hour)
		<-ticket.Context().Done()
		m.equal(time.Since(m.start), second)
	})
}

func TestMaxHoldStopsRenewal(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		ticket := m.hold(Options{MaxHold: 35 * second})
		m.expect("renew").grant(7, 0)
		<-ticket.Context().Done()
		m.equal(m.now(), 35*second)
		m.is(ticket.Err(), ErrMaxHold)
		m.expectSilence()
	})
}

func TestReleaseOutlivesItsContextAndHappensOnce(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		ticket := m.hold(Options{})
		ctx, cancel := context.WithCancel(m.Context())
		cancel()
		m.is(ticket.Release(ctx), context.Canceled)
		m.expect("release").respond(200, `{"released": false}`)
		m.is(ticket.Release(m.Context()), ErrNotHeld)
		for range 50 {
			m.is(ticket.Release(ctx), ErrNotHeld)
		}
		m.is(ticket.Err(), ErrReleased)
		m.expectSilence()
	})
}

func TestRefusedSecretIsReadAgain(t *testing.T) {
	path := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(path, []byte("old\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	simulate(t, Config{SecretFile: path}, func(m *mock) {
		m.is(os.WriteFile(path, []byte("new\n"), 0o600), nil)
		result := m.acquire(Options{})
		for _, want := range []string{"old", "new", "new"} {
			e := m.expect("acquire")
			m.equal(e.secret, want)
			e.refuse(401, "unauthorized")
		}
		e := m.expect("acquire")
		e.grant(7, 0)
		_, err := result()
		m.is(err, nil)
	})
}

func TestRelativeSecretFileIsReadAgainAfterAChangeOfDirectory(t *testing.T) {
	root := t.TempDir()
	path := filepath.Join(root, "releases", "secret")
	current := filepath.Join(root, "current")
	if err := errors.Join(
		os.MkdirAll(filepath.Join(root, "releases", "1"), 0o700),
		os.Symlink(filepath.Join("releases", "1"), current),
		os.WriteFile(path, []byte("old\n"), 0o600),
	); err != nil {
		t.Fatal(err)
	}
	t.Chdir(current)
	simulate(t, Config{SecretFile: "../secret"}, func(m *mock) {
		m.is(os.Chdir(root), nil)
		m.is(os.WriteFile(path, []byte("new\n"), 0o600), nil)
		result := m.acquire(Options{})
		m.expect("acquire").refuse(401, "unauthorized")
		e := m.expect("acquire")
		m.equal(e.secret, "new")
		e.grant(7, 0)
		_, err := result()
		m.is(err, nil)
	})
}

func TestOnlyAnAcceptedSecretIsRetriedAndOnlyForAWhile(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		go func() {
			m.expect("watch").refuse(401, "unauthorized")
			m.expect("watch").respond(200, `{"version": "1", "holders": []}`)
			for {
				select {
				case e := <-m.requests:
					e.refuse(401, "unauthorized")
				case <-m.Context().Done():
					return
				}
			}
		}()
		// The third query ends at its own timeout, and the fourth with the grace period.
		for _, step := range []struct {
			err error
			end time.Duration
		}{{ErrAuth, 0}, {nil, 0}, {ErrAuth, 5 * second}, {ErrAuth, 10 * second}, {ErrAuth, 10 * second}} {
			_, err := m.client.Holders(m.Context(), "k")
			m.is(err, step.err)
			m.equal(m.now(), step.end)
		}
	})
}

func TestExpiredGrantQueuesAgainWhileTheWaitLasts(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		result := m.acquire(Options{Wait: time.Minute})
		var ids []any
		for range 2 {
			e := m.expect("acquire")
			ids = append(ids, e.body["request_id"])
			m.suspend(40 * second)
			e.grant(7, 0)
			m.expect("renew").refuse(409, "not_held")
		}
		m.expect("cancel").respond(200, `{"cancelled": "nothing"}`)
		_, err := result()
		m.equal(err, "insufficient lease: the grant expired before it arrived")
		m.equal(ids[0] == ids[1], false)
	})
}

func TestReleaseAcceptsTheContextOfItsTicket(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		ticket := m.hold(Options{})
		ctx, cancel := context.WithTimeout(ticket.Context(), time.Minute)
		defer cancel()
		go func() { m.expect("release").respond(200, `{"released": true}`) }()
		m.is(ticket.Release(ctx), nil)
	})
}

func TestCampaignQueuesAgainIfTheReleaseRevealsALoss(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		result := spawn(func() (terms int, _ error) {
			lead := func(context.Context, *Ticket) error { terms++; return nil }
			err := m.client.Campaign(m.Context(), "k", Options{}, lead)
			return terms, err
		})
		m.expect("acquire").grant(7, 0)
		m.expect("release").respond(200, `{"released": false}`)
		m.expect("acquire").grant(9, 0)
		m.expect("release").respond(502, "<html>")
		m.expect("release").respond(200, `{"released": false}`)
		terms, err := result()
		m.is(err, nil)
		m.equal(terms, 2)
	})
}

func TestErrorsHintAtTheURLOnlyUntilAServerResponds(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		for _, hasHint := range []bool{true, false} {
			m.refusing = true
			_, err := m.acquire(Options{})()
			m.equal(strings.Contains(err.Error(), "listen-http"), hasHint)
			m.refusing = false
			result := m.acquire(Options{})
			m.expect("acquire").respond(409,
				`{"code": "locked", "definite": true, "detail": "held; retry with a new request_id"}`)
			_, err = result()
			m.equal(err, "locked: held")
		}
	})
}

func TestWatchYieldsOnlyChanges(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		result := spawn(func() (states []KeyState, _ error) {
			for state, err := range m.client.Watch(m.Context(), "k") {
				if err != nil {
					return states, err
				}
				states = append(states, state)
			}
			return states, nil
		})
		const held = `{"version": "1", "holder_count": 1,
			"holders": [{"token": 7, "slot": 1, "limit": 2, "label": "a", "age": 3, "renews": true}]}`
		m.expect("watch").respond(200, held)
		m.expect("watch").respond(200, held)
		m.expect("watch").refuse(429, "busy")
		e := m.expect("watch")
		m.equal(e.body, object{"key": "k", "version": "1", "wait": 10})
		e.respond(200, `{"version": "2", "holders": []}`)
		m.expect("watch").refuse(403, "forbidden")
		states, err := result()
		m.is(err, ErrAuth)
		m.equal(states, []KeyState{{Holders: []Holder{{7, 1, 2, "a", 3 * second, true}}, HolderCount: 1}, {}})
	})
}

func TestDeposedLeaderCampaignsAgain(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		ctx, cancel := context.WithCancel(m.Context())
		defer cancel()
		result := spawn(func() (terms []uint64, _ error) {
			err := m.client.Campaign(ctx, "k", Options{}, func(ctx context.Context, ticket *Ticket) error {
				terms = append(terms, ticket.Token())
				<-ctx.Done()
				return ctx.Err()
			})
			return terms, err
		})
		m.expect("acquire").refuse(429, "busy")
		m.expect("acquire").grant(7, 0)
		m.expect("renew").refuse(409, "not_held")
		m.expect("release").respond(200, `{"released": false}`)
		m.expect("acquire").grant(9, 0)
		synctest.Wait()
		cancel()
		m.expect("release").respond(200, `{"released": true}`)
		terms, err := result()
		m.is(err, context.Canceled)
		m.equal(terms, []uint64{7, 9})
	})
}

func TestReleaseReportsAKnownLoss(t *testing.T) {
	for response, also := range map[string]error{
		`{"released": true}`: ErrLost, `{"released": false}`: ErrNotHeld, "<html>": ErrIndeterminate,
	} {
		simulate(t, Config{}, func(m *mock) {
			ticket := m.hold(Options{})
			<-ticket.Context().Done()
			synctest.Wait() // A copy of the renewal is due at the same instant.
			for len(m.requests) > 0 {
				m.expect("renew")
			}
			ctx, cancel := context.WithCancel(m.Context())
			cancel()
			m.is(ticket.Release(ctx), ErrExpired)
			m.expect("release") // The partition swallows this copy.
			m.expect("release").respond(200, "%s", response)
			m.is(ticket.Release(m.Context()), ErrExpired)
			m.is(ticket.Release(m.Context()), also)
		})
	}
}

// A stuckWriter blocks until it is closed.
type stuckWriter chan struct{}

func (w stuckWriter) Write(p []byte) (int, error) { <-w; return len(p), nil }

func TestStuckLoggerDelaysNeitherRenewalNorTheSignal(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		log := make(stuckWriter)
		defer close(log)
		m.client.transport.logger = slog.New(slog.NewTextHandler(log, nil))
		var at time.Duration
		result := m.withLock(m.Context(), Options{}, m.timeSignal(&at))
		m.expect("renew")
		m.expect("renew").grant(7, 0)
		m.skipTo("release").respond(200, `{"released": true}`)
		m.is(result(), ErrExpired)
		m.equal(at, "38.9s")
	})
}

func TestWaitForeverOutlastsTheLongestWaitAndKeepsItsPosition(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		ctx, cancel := context.WithCancel(m.Context())
		result := spawn(func() (*Ticket, error) { return m.client.Acquire(ctx, "k", Options{Wait: WaitForever}) })
		e := m.expect("acquire")
		id := e.body["request_id"]
		for range 3 {
			m.suspend(MaxWait)
			e.respond(409, `{"code": "still_waiting", "definite": false, "position": "p"}`)
			e = m.expect("acquire")
			m.equal(e.body, object{
				"key": "k", "lease": 30, "label": defaultLabel(), "request_id": id, "wait": 65535, "poll": 10, "position": "p",
			})
		}
		cancel()
		_, err := result()
		m.is(err, context.Canceled)
		m.expect("cancel").respond(200, `{"cancelled": "waiter"}`)
	})
}

func TestShortWaitTriesThenQueuesThenCancels(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		const wait = 12 * time.Millisecond
		result := m.acquire(Options{Wait: wait})
		try := m.expect("acquire")
		m.equal(try.body["wait"], 0)
		try.refuse(409, "locked")
		queued, withdrawal := m.expect("acquire"), m.expect("cancel")
		m.equal([]any{queued.body["wait"], m.now()}, []any{1, wait})
		m.equal(withdrawal.body["request_id"], queued.body["request_id"])
		withdrawal.respond(200, `{"cancelled": "waiter"}`)
		_, err := result()
		m.is(err, ErrLocked)

		result = m.acquire(Options{Wait: wait})
		m.expect("acquire").refuse(409, "locked")
		m.expect("acquire").grant(7, 0)
		_, err = result()
		m.is(err, nil)

		result = m.acquire(Options{Wait: wait})
		slow := m.expect("acquire")
		time.Sleep(second)
		slow.grant(8, 0)
		_, err = result()
		m.is(err, nil)
	})
}

func TestTryIsNotRefusedForAHoldThatTheClientHasGivenUp(t *testing.T) {
	for _, operation := range []string{"cancel", "release"} {
		simulate(t, Config{}, func(m *mock) {
			ctx, cancel := context.WithTimeout(m.Context(), time.Millisecond)
			defer cancel()
			if operation == "cancel" {
				_, err := m.client.AcquireAll(ctx, []string{"j", "k"}, Options{})
				m.is(err, context.DeadlineExceeded)
				m.expect("acquire")
			} else {
				m.is(m.hold(Options{}).Release(ctx), context.DeadlineExceeded)
			}
			slow := m.expect(operation)
			result := m.acquire(Options{})
			m.expect("acquire").refuse(409, "locked")
			synctest.Wait()
			m.equal(len(m.requests), 0)
			slow.respond(200, `{"cancelled": "hold", "released": true}`)
			m.expect("acquire").grant(9, 0)
			_, err := result()
			m.is(err, nil)
		})
	}
}

func TestFreshWatchSurvivesAFailoverAndReportsAnOutage(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		result := spawn(func() (events []string, _ error) {
			for state, err := range m.client.WatchFresh(m.Context(), "k") {
				events = append(events, fmt.Sprint(m.now(), state.HolderCount, errors.Unwrap(err)))
				if len(events) == 5 {
					break
				}
				if len(events) == 4 {
					time.Sleep(time.Minute)
				}
			}
			return events, nil
		})
		const held = `{"version": "1", "holder_count": 1, "holders": [{"token": 7}]}`
		ignore := func(waits ...any) (last exchange) {
			for _, wait := range waits {
				last = m.expect("watch")
				m.equal(last.body["wait"], wait)
			}
			return last
		}
		ignore(nil, nil, nil, nil, nil, nil).respond(200, held) // after 9 s
		ignore(4, 0, 0).respond(200, held)                      // after two frozen nodes
		ignore(4, 0, 0, 0, 0).respond(200, held)
		ignore(0).respond(200, `{"version": "2", "holders": []}`) // after a slow caller
		events, _ := result()
		m.equal(events, []string{
			"9s 0 watch is stale", "9s 1 <nil>", "26s 1 watch is stale", "28s 1 <nil>", "1m28s 0 <nil>",
		})
	})
}

func TestAPauseOfTheProcessIsNotBlamedOnTheNode(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		result := m.acquire(Options{})
		e := m.expect("acquire")
		m.suspend(4 * second)
		time.Sleep(responseTimeout + time.Millisecond)
		e.grant(7, 0)
		_, err := result()
		m.is(err, nil)
		m.equal(len(m.requests), 0)
	})
}

func TestShortSuspensionsAddUp(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		ticket := m.hold(Options{})
		for range 20 {
			time.Sleep(second)
			m.suspend(maxTimerLag / 2)
		}
		<-ticket.Context().Done()
		m.equal(m.now() <= 30*second-timerMargin+maxTimerLag, true)
	})
}
