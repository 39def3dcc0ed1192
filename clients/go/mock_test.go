//go:build go1.25

package ticketing

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptrace"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// An exchange is a request that the test has to answer.
type exchange struct {
	node, operation, authorization string
	body                           map[string]any
	response                       chan *http.Response
}

// A mock is a cluster of the nodes a and b, in simulated time.
type mock struct {
	*testing.T
	client   *Client
	requests chan exchange
	start    time.Time

	mutex     sync.Mutex
	refusing  bool
	suspended time.Duration
	// Each of these idle connections fails one request, with a reset or by never responding.
	deadConnections int
	resetting       bool
}

func simulate(t *testing.T, config Config, test func(*mock)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		config.URLs, config.Logger = []string{"http://a", "http://b"}, slog.New(slog.DiscardHandler)
		client, err := New(config)
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		m := &mock{T: t, client: client, requests: make(chan exchange, 1000), start: time.Now()}
		client.transport.http, client.transport.now = m, m.now
		test(m)
	})
}

func (m *mock) now() time.Duration {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	return time.Since(m.start) + m.suspended
}

func (m *mock) suspend(d time.Duration) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.suspended += d
}

func (m *mock) RoundTrip(request *http.Request) (*http.Response, error) {
	if m.refusing {
		return nil, errors.New("connection refused")
	}
	httptrace.ContextClientTrace(request.Context()).GotConn(httptrace.GotConnInfo{})
	if m.takeDeadConnection() {
		if !m.resetting {
			<-request.Context().Done()
		}
		return nil, errors.New("connection reset")
	}
	e := exchange{
		node: request.URL.Host, operation: strings.TrimPrefix(request.URL.Path, "/v1/"),
		authorization: request.Header.Get("Authorization"), response: make(chan *http.Response, 1),
	}
	decoder := json.NewDecoder(request.Body)
	decoder.UseNumber()
	if err := decoder.Decode(&e.body); err != nil {
		return nil, err
	}
	m.requests <- e
	select {
	case response := <-e.response:
		return response, nil
	case <-request.Context().Done():
		return nil, request.Context().Err()
	}
}

func (m *mock) takeDeadConnection() bool {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.deadConnections--
	return m.deadConnections >= 0
}

func (m *mock) CloseIdleConnections() {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.deadConnections = 0
}

func (m *mock) expect(operation string) exchange {
	m.Helper()
	select {
	case e := <-m.requests:
		m.equal(e.operation, operation)
		return e
	case <-time.After(time.Hour):
		m.Fatalf("no %s request", operation)
		return exchange{}
	}
}

func (m *mock) expectSilence() {
	m.Helper()
	time.Sleep(time.Hour)
	m.equal(len(m.requests), 0)
}

func (m *mock) equal(got, want any) {
	m.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		m.Fatalf("got %v, want %v", got, want)
	}
}

func (m *mock) is(got, want error) {
	m.Helper()
	if !errors.Is(got, want) {
		m.Fatalf("got error %v, want %v", got, want)
	}
}

// acquire starts an acquire of the key k, and returns a function that waits for its result.
func (m *mock) acquire(options Options) func() (*Ticket, error) {
	return spawn(func() (*Ticket, error) { return m.client.Acquire(m.Context(), "k", options) })
}

func (m *mock) hold(options Options) *Ticket {
	m.Helper()
	result := m.acquire(options)
	m.expect("acquire").grant(7, 0)
	ticket, err := result()
	m.is(err, nil)
	return ticket
}

func spawn[T any](task func() (T, error)) func() (T, error) {
	var value T
	done := make(chan error, 1)
	go func() {
		var err error
		value, err = task()
		done <- err
	}()
	return func() (T, error) {
		err := <-done
		return value, err
	}
}

func (e exchange) respond(status int, format string, arguments ...any) {
	body := io.NopCloser(strings.NewReader(fmt.Sprintf(format, arguments...)))
	e.response <- &http.Response{StatusCode: status, Body: body}
}

func (e exchange) grant(token uint64, waited float64) {
	const format = `{"token": %d, "request_id": "%v", "waited": %v, "valid_for": %v}`
	e.respond(200, format, token, e.body["request_id"], waited, e.body["lease"])
}

func (e exchange) refuse(status int, code string) {
	e.respond(status, `{"code": %q, "definite": true}`, code)
}
