//go:build go1.25

package ticketing

import (
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A logLines receives each warning.
type logLines chan string

func (l logLines) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}

func (m *mock) captureLog() logLines {
	lines := make(logLines, 100)
	m.client.transport.logger = slog.New(slog.NewTextHandler(lines, nil))
	return lines
}

// acquireBehindProxy acquires a lock with a wait, while every batch gets the denial. It returns the routes used.
func (m *mock) acquireBehindProxy(denial response) (routes []string) {
	m.Helper()
	result := m.acquire(Options{Wait: time.Minute, MaxHold: second})
	first := m.expect("acquire")
	e := first
	for e.route == "batch" && len(routes) < 10 {
		routes = append(routes, e.route)
		e.response <- denial
		e = m.expect("acquire")
	}
	m.equal(e.body["request_id"], first.body["request_id"])
	e.grant(7, 0)
	m.is(errorOf(result), nil)
	synctest.Wait()
	return append(routes, e.route)
}

var oneNode = Config{URLs: []string{"http://a"}}

func TestBatchThatAProxyRefusesFallsBackWithAWarning(t *testing.T) {
	for _, denial := range []response{
		{status: 403, content: "<html>"}, {status: 401}, {status: 302}, {status: 404, content: "<html>"},
		{status: 403, content: `{"code": "AccessDenied"}`}, {status: 400, content: `{"message": "no route"}`},
	} {
		simulate(t, oneNode, func(m *mock) {
			log := m.captureLog()
			m.equal(m.acquireBehindProxy(denial), "[batch acquire]")
			m.equal(m.acquireBehindProxy(denial), "[acquire]")
			m.equal([]any{m.now(), len(log)}, []any{"0s", 1})
			m.equal(strings.Contains(<-log, "/v1/batch"), true)
			time.Sleep(time.Minute)
			m.equal(m.acquireBehindProxy(denial), "[batch acquire]")
		})
	}
}

func TestAmbiguousFailureIsARefusalOnlyIfOtherRoutesWork(t *testing.T) {
	denials := []response{{err: io.ErrUnexpectedEOF}}
	for _, status := range []int{200, 408, 429, 500, 502, 503, 504} {
		denials = append(denials, response{status: status, content: "<html>"})
	}
	for _, denial := range denials {
		simulate(t, oneNode, func(m *mock) {
			log := m.captureLog()
			m.equal(m.acquireBehindProxy(denial), "[batch batch acquire]")
			m.equal(len(log), 0)
			m.equal(m.acquireBehindProxy(denial), "[batch acquire]")
			m.equal(m.acquireBehindProxy(denial), "[acquire]")
			m.equal(len(log), 1)
			m.equal(strings.Contains(<-log, "/v1/batch"), true)
		})
	}
}

func TestOutageBehindAProxyDoesNotStopBatches(t *testing.T) {
	simulate(t, oneNode, func(m *mock) {
		outage := response{status: 503, content: "<html>"}
		for range 2 {
			result := m.acquire(Options{Wait: time.Minute, MaxHold: second})
			for _, route := range []string{"batch", "batch", "acquire", "batch", "acquire", "batch"} {
				e := m.expect("acquire")
				m.equal(e.route, route)
				e.response <- outage
			}
			m.expect("acquire").grant(7, 0)
			m.is(errorOf(result), nil)

			result = m.acquire(Options{Wait: time.Minute, MaxHold: second})
			m.expectBatch("acquire", 1)[0].grant(7, 0)
			m.is(errorOf(result), nil)
		}
	})
}

func TestBatchThatWasSentBeforeTheAPIRespondedIsNoEvidence(t *testing.T) {
	simulate(t, oneNode, func(m *mock) {
		outage := response{status: 503}
		log := m.captureLog()
		m.queue(m.Context(), "early")
		early := m.expect("acquire")
		m.equal(m.acquireBehindProxy(outage), "[batch batch acquire]")
		early.response <- outage
		m.expect("acquire").grant(7, 0)
		m.queue(m.Context(), "later")
		m.expectBatch("acquire", 1)[0].grant(7, 0)
		m.equal(len(log), 0)
	})
}

func TestErrorAboutAForeignResponseNamesTheRoute(t *testing.T) {
	for _, content := range []string{"<html>", `{"code": "AccessDenied"}`} {
		simulate(t, oneNode, func(m *mock) {
			result := spawn(func() (KeyState, error) { return m.client.Holders(m.Context(), "k") })
			go func() {
				for {
					select {
					case e := <-m.requests:
						e.respond(403, "%s", content)
					case <-m.Context().Done():
						return
					}
				}
			}()
			m.contains(errorOf(result), "/v1/watch with HTTP status 403")
		})
	}
}
