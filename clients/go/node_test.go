//go:build go1.25

package ticketing

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

var (
	oneName     = Config{URLs: []string{"http://locks"}}
	errResolver = errors.New("server misbehaving")
)

// resolveTo makes every name resolve to the addresses, in an order that rotates with each lookup.
func (m *mock) resolveTo(ips ...string) {
	m.setResolver(func(context.Context, string) ([]string, error) {
		answer := ips
		ips = slices.Concat(ips[1:], ips[:1])
		return answer, nil
	})
}

func failLookup(context.Context, string) ([]string, error) { return nil, errResolver }

func (m *mock) hangLookup(ctx context.Context, _ string) ([]string, error) {
	select {
	case <-ctx.Done():
	case <-m.Context().Done():
	}
	return nil, errResolver
}

// serveAt grants the requests to one address until the given time, and returns the number that went elsewhere.
func (m *mock) serveAt(ip string, end time.Duration) (ignored int) {
	timeout := time.After(end - m.now())
	for {
		select {
		case e := <-m.requests:
			if e.node == ip {
				e.grant(7, 0)
			} else {
				ignored++
			}
		case <-timeout:
			return ignored
		}
	}
}

func TestLockSurvivesFrozenAddressesWithoutReturningToThem(t *testing.T) {
	simulate(t, oneName, func(m *mock) {
		m.resolveTo("127.0.0.1", "127.0.0.2", "127.0.0.3")
		ticket := m.hold(Options{Lease: 15 * second})
		m.equal(m.serveAt("127.0.0.3", 10*time.Minute), 2)
		m.is(ticket.Err(), nil)
	})
}

func TestFailedAddressIsLeftImmediately(t *testing.T) {
	simulate(t, oneName, func(m *mock) {
		m.resolveTo("127.0.0.1", "127.0.0.2")
		result := m.acquire(Options{})
		m.expect("acquire").response <- response{err: errWork}
		e := m.expect("acquire")
		m.equal([]any{e.node, m.now()}, []any{"127.0.0.2", "0s"})
		e.grant(7, 0)
		m.is(errorOf(result), nil)
	})
}

func TestLockFollowsANameThatMoves(t *testing.T) {
	for _, old := range [][]string{{"127.0.0.1"}, {"127.0.0.1", "127.0.0.2", "127.0.0.3"}} {
		simulate(t, oneName, func(m *mock) {
			m.resolveTo(old...)
			var at time.Duration
			ctx, cancel := context.WithTimeout(m.Context(), time.Minute)
			defer cancel()
			result := m.withLock(ctx, Options{Lease: 15 * second}, m.timeSignal(&at))
			// The name moves only after the renewal has been sent.
			m.expect("renew")
			synctest.Wait()
			m.resolveTo("127.0.0.9")
			// The first retry races with the lookup, so it may still go to an old address.
			if ignored := m.serveAt("127.0.0.9", 59*second); ignored > 1 {
				m.Fatalf("%d requests went to an old address", ignored)
			}
			m.serveUntilRelease()
			m.equal([]any{result(), at}, []any{context.DeadlineExceeded, time.Minute})
		})
	}
}

func TestKnownAddressesOutliveTheResolver(t *testing.T) {
	for _, hangs := range []bool{false, true} {
		simulate(t, oneName, func(m *mock) {
			m.resolveTo("127.0.0.1", "127.0.0.2")
			ticket := m.hold(Options{Lease: 3 * second})
			m.setResolver(failLookup)
			if hangs {
				m.setResolver(m.hangLookup)
			}
			m.equal(m.serveAt("127.0.0.2", time.Minute), 1)
			m.is(ticket.Err(), nil)
		})
	}
}

func TestResolverIsNamedAsTheCauseAndTriedAgain(t *testing.T) {
	simulate(t, oneName, func(m *mock) {
		m.setResolver(m.hangLookup)
		err := errorOf(m.acquire(Options{}))
		m.is(err, ErrUnavailable)
		m.contains(err, "the lookup of locks has not finished")
		time.Sleep(time.Minute)
		m.setResolver(failLookup)
		m.contains(errorOf(m.acquire(Options{})), "http://locks: server misbehaving")
		m.resolveTo("127.0.0.1")
		m.hold(Options{})
	})
}

func TestSlowLookupDoesNotDelayOtherURLs(t *testing.T) {
	simulate(t, Config{URLs: []string{"http://locks", "http://127.0.0.2"}}, func(m *mock) {
		m.setResolver(m.hangLookup)
		ticket := m.hold(Options{})
		m.equal(m.now(), responseTimeout)
		m.equal(m.serveAt("127.0.0.2", time.Minute), 0)
		m.is(ticket.Err(), nil)
	})
}

func TestSecondAddressIsOfTheOtherFamily(t *testing.T) {
	simulate(t, oneName, func(m *mock) {
		m.resolveTo("2001:db8::1", "2001:db8::2", "2001:db8::3", "127.0.0.1")
		result := m.acquire(Options{})
		m.equal(m.serveAt("127.0.0.1", 3*second), 1)
		m.is(errorOf(result), nil)
	})
}

func TestFirstAttemptGoesToTheNodeWithTheFewestStalledBatches(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		for i, want := range []string{"a", "b", "a", "b"} {
			m.queue(m.Context(), string(rune('k'+i)))
			m.equal(m.expect("acquire").node, want)
			time.Sleep(stallTimeout)
		}
	})
}

func TestStuckSecretFileDelaysNoRenewal(t *testing.T) {
	path := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(path, []byte("old"), 0o600); err != nil {
		t.Fatal(err)
	}
	simulate(t, Config{SecretFile: path}, func(m *mock) {
		unstuck := make(chan struct{})
		m.client.transport.secret.reread = func() (string, bool) {
			<-unstuck
			return "new", true
		}
		ticket := m.hold(Options{})
		m.expect("renew").refuse(401, "unauthorized")
		m.expect("renew").grant(7, 0)
		synctest.Wait()
		m.equal(ticket.Remaining(), "29.95s")
		close(unstuck)
		m.equal(m.expect("renew").secret, "new")
	})
}
