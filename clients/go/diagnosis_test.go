//go:build go1.25

package ticketing

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
)

const (
	silenceText = "a silent node may be in quarantine after a crash, without a leader, overloaded or not a " +
		"Ticketing server; check its /readyz"
	urlText = "check the URL's scheme and port"
)

// hints checks how often a message has the hint about silence, and the one about the URL.
func (m *mock) hints(message any, silence, url int) {
	m.Helper()
	text := fmt.Sprint(message)
	if strings.Count(text, silenceText) != silence || strings.Count(text, urlText) != url {
		m.Fatalf("got %q, want %d hints about silence and %d about the URL", text, silence, url)
	}
}

func (m *mock) holders() func() (KeyState, error) {
	return spawn(func() (KeyState, error) { return m.client.Holders(m.Context(), "k") })
}

func TestHintAboutASilentNodeReplacesTheOneAboutTheURL(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		lines := m.captureLog()
		m.setDead("b")
		err := errorOf(m.holders())
		m.is(err, ErrUnavailable)
		m.contains(err, "http://a: no response; http://b: connection refused")
		m.hints(err, 1, 0)
		m.hints(m.onlyLine(lines), 1, 0)
	})
}

func TestWarningHasTheHintAboutTheURLUntilTheAPIResponds(t *testing.T) {
	simulate(t, oneNode, func(m *mock) {
		lines := m.captureLog()
		m.setDead("a")
		m.hints(errorOf(m.holders()), 0, 1)
		m.hints(m.onlyLine(lines), 0, 1)
		m.setDead()
		m.getResponse()
		m.setDead("a")
		m.hints(errorOf(m.holders()), 0, 0)
	})
}

func TestNodeThatWasSentNothingIsNotSilent(t *testing.T) {
	simulate(t, oneNode, func(m *mock) {
		m.setResolver(m.hangLookup)
		m.hints(errorOf(m.holders()), 0, 1)
		m.dropUntil(lookupTimeout)
	})
}

func TestLaterFailureOfANodeEndsItsSilence(t *testing.T) {
	simulate(t, oneNode, func(m *mock) {
		result := m.holders()
		m.expect("watch")
		m.setDead("a")
		m.hints(errorOf(result), 0, 1)
	})
}

func TestFailedAcquireAndCancelShareOneHint(t *testing.T) {
	simulate(t, oneNode, func(m *mock) {
		err := errorOf(m.acquire(Options{}))
		m.is(err, ErrIndeterminate)
		m.hints(err, 1, 0)
	})
	simulate(t, oneNode, func(m *mock) {
		result := m.acquire(Options{})
		e := m.expect("acquire")
		for e.operation == "acquire" {
			e.response <- response{err: errors.New("connection reset")}
			e = <-m.requests
		}
		m.hints(errorOf(result), 1, 0)
	})
}

func TestUnconfirmedReleaseHasTheHint(t *testing.T) {
	simulate(t, oneNode, func(m *mock) {
		m.hints(m.hold(Options{}).Release(context.Background()), 1, 0)
	})
}

func TestSilentNodeStaysListedAmongManyFailures(t *testing.T) {
	config := Config{URLs: []string{"http://a", "http://b", "http://c", "http://d", "http://e"}}
	simulate(t, config, func(m *mock) {
		m.setDead("b", "c", "d", "e")
		err := errorOf(m.holders())
		m.contains(err, "http://a: no response; http://c")
		m.equal(strings.Count(err.Error(), "http://"), 4)
		m.hints(err, 1, 0)
	})
}
