//go:build go1.25

package ticketing

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

type object = map[string]any

// An exchange is an operation that the test has to answer.
type exchange struct {
	*post
	operation string
	body      object
	index     int
}

// A post is an HTTP request, and the connection that carries it.
type post struct {
	mock                *mock
	node, route, secret string
	size                int
	isPatient           bool
	results             []string // of a batch
	response            chan response
	ctx                 context.Context
	cancel              context.CancelFunc
}

type response struct {
	status  int
	content string
	err     error
}

// A mock is a cluster of the nodes a and b, in simulated time.
type mock struct {
	*testing.T
	client   *Client
	requests chan exchange
	start    time.Time

	mutex     sync.Mutex
	refusing  bool
	dead      []string // the hosts that refuse connections
	suspended time.Duration
	resolver  func(context.Context, string) ([]string, error) // By default, a name is its own address.
	// Each of these idle connections fails one request, with a reset or by never responding.
	deadConnections int
	resetting       bool
	open, peak      int // connections
}

func simulate(t *testing.T, config Config, test func(*mock)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		if config.URLs == nil {
			config.URLs = []string{"http://a", "http://b"}
		}
		config.Logger = slog.New(slog.DiscardHandler)
		client, err := New(config)
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		m := &mock{T: t, client: client, requests: make(chan exchange, 1000), start: time.Now()}
		client.transport.pool = m
		client.transport.now = m.now
		client.transport.lookupHost = m.lookupHost
		defer m.exit()
		test(m)
	})
}

// exit stops the renewal of unreleased tickets, as the exit of the process does.
func (m *mock) exit() {
	for _, ticket := range m.client.tickets.all() {
		ticket.lose(ErrReleased)
	}
}

func (m *mock) now() time.Duration {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	return time.Since(m.start) + m.suspended
}

func (m *mock) setResolver(resolver func(context.Context, string) ([]string, error)) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.resolver = resolver
}

func (m *mock) lookupHost(ctx context.Context, name string) ([]string, error) {
	m.mutex.Lock()
	resolver := m.resolver
	m.mutex.Unlock()
	if resolver == nil {
		return []string{name}, nil
	}
	return resolver(ctx, name)
}

func (m *mock) suspend(d time.Duration) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.suspended += d
}

func (m *mock) setDead(hosts ...string) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.dead = hosts
}

func (m *mock) isDead(host string) bool {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	return slices.Contains(m.dead, host)
}

func (m *mock) reserve(*batch) connection {
	p := &post{mock: m, response: make(chan response, 1)}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	m.count(1)
	return p
}

func (m *mock) count(opened int) (peak int) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.open += opened
	m.peak = max(m.peak, m.open)
	return m.peak
}

func (p *post) abort(*batch) { p.cancel() }

func (p *post) send(b *batch) {
	go func() {
		r := p.roundTrip(b)
		p.mock.count(-1)
		b.finish(httpResponse{status: r.status, content: []byte(r.content)}, r.err)
	}()
}

func (p *post) roundTrip(b *batch) response {
	m := p.mock
	if m.refusing || m.isDead(b.node.endpoint.host) {
		return response{err: errors.New("connection refused")}
	}
	ip, err := b.transport.locate(p.ctx, b.node)
	if err != nil {
		return response{err: err}
	}
	p.node = ip
	route, secret, body := b.encode()
	if body == nil || m.takeDeadConnection() {
		if !m.resetting {
			<-p.ctx.Done()
		}
		return response{err: errors.New("connection reset")}
	}
	p.route, p.secret, p.size = route, secret, len(body)
	if route != "batch" {
		body = fmt.Appendf(nil, `{"operations": [%s]}`, body)
	}
	var request struct {
		Operations []object
		Patient    bool
	}
	decoder := json.NewDecoder(bytes.NewReader(body))
	decoder.UseNumber()
	if err := decoder.Decode(&request); err != nil {
		panic(err)
	}
	p.results, p.isPatient = make([]string, len(request.Operations)), request.Patient
	for i, operation := range request.Operations {
		name, _ := operation["op"].(string)
		delete(operation, "op")
		m.requests <- exchange{p, cmp.Or(name, route), operation, i}
	}
	select {
	case r := <-p.response:
		return r
	case <-p.ctx.Done():
		return response{err: p.ctx.Err()}
	}
}

func (m *mock) takeDeadConnection() bool {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.deadConnections--
	return m.deadConnections >= 0
}

func (m *mock) closeIdle() {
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

// respond answers an operation. A batch is answered once all of its operations are.
func (e exchange) respond(status int, format string, arguments ...any) {
	content := fmt.Sprintf(format, arguments...)
	if e.route != "batch" || status == 401 {
		e.response <- response{status: status, content: content}
		return
	}
	e.results[e.index] = content
	if !slices.Contains(e.results, "") {
		e.response <- response{status: 200, content: `{"results": [` + strings.Join(e.results, ",") + "]}"}
	}
}

func (e exchange) grant(token uint64, waited float64) {
	const format = `{"token": %d, "request_id": "%v", "waited": %v, "valid_for": %v}`
	e.respond(200, format, token, e.body["request_id"], waited, e.body["lease"])
}

func (e exchange) refuse(status int, code string) {
	e.respond(status, `{"code": %q, "definite": true}`, code)
}
