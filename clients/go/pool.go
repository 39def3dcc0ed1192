package ticketing

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	idleTimeout = 30 * time.Second
	maxIdle     = 256
	maxResponse = 4 << 20
)

// A pool lends HTTP/1.1 connections, each to one flight at a time.
type pool interface {
	// reserve returns a connection to the flight's node. It neither blocks nor calls the flight.
	reserve(*flight) connection
	// closeIdle is for when a connection has died silently, as in a load balancer's failover. The idle ones may
	// have too, and trying them one by one could use up a lease.
	closeIdle()
}

// A connection calls the flight's encode when it is ready to write, and then its finish once.
type connection interface {
	send(*flight)
	// abort makes the flight fail soon. It does not wait for the network or call the flight.
	abort(*flight)
}

// A socketPool writes a request on the caller's goroutine. [http.Transport] passes each one through two more
// goroutines, which doubles the CPU time of a lone request.
type socketPool struct {
	endpoints []endpoint
	mutex     sync.Mutex
	idle      []*socket // most recently used last
	count     int       // including those in use
}

type endpoint struct {
	address, host, path string
	dial                func(ctx context.Context, network, address string) (net.Conn, error)
}

func newSocketPool(urls []string, tlsConfig *tls.Config) (*socketPool, error) {
	p := &socketPool{}
	for _, text := range urls {
		u, host, err := parseURL(text)
		if err != nil {
			return nil, invalid("cannot use the URL %s: %v", text, err)
		}
		dial, port := (&net.Dialer{Timeout: settleTimeout}).DialContext, "80"
		if u.Scheme == "https" {
			dialer := &tls.Dialer{NetDialer: &net.Dialer{Timeout: 2 * settleTimeout}, Config: tlsConfig}
			dial, port = dialer.DialContext, "443"
		}
		address := net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), port))
		p.endpoints = append(p.endpoints, endpoint{address, host, u.EscapedPath(), dial})
	}
	return p, nil
}

// parseURL also returns the Host header. Only net/http can convert an international name, by writing a request.
func parseURL(text string) (_ *url.URL, host string, _ error) {
	var written bytes.Buffer
	request, err := http.NewRequest(http.MethodGet, text, nil)
	if err != nil {
		return nil, "", err
	}
	if err := request.Write(&written); err != nil {
		return nil, "", err
	}
	parsed, err := http.ReadRequest(bufio.NewReader(&written))
	if err != nil {
		return nil, "", err
	}
	if !strings.HasPrefix(parsed.Host, "[") {
		request.URL.Host = parsed.Host
	}
	return request.URL, parsed.Host, nil
}

func (p *socketPool) reserve(f *flight) connection {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	endpoint := &p.endpoints[f.node]
	for i, s := range slices.Backward(p.idle) {
		if s.endpoint == endpoint {
			p.idle, s.flight = slices.Delete(p.idle, i, i+1), f
			return s
		}
	}
	if p.count >= 2*maxFlights && len(p.idle) > 0 {
		p.idle[0].close()
	}
	p.count++
	s := &socket{pool: p, endpoint: endpoint, flight: f}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

func (p *socketPool) closeIdle() {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	for len(p.idle) > 0 {
		p.idle[0].close()
	}
}

// A socket has a goroutine that always reads, so it notices when the server closes it while it is idle.
type socket struct {
	pool     *socketPool
	endpoint *endpoint
	ctx      context.Context
	cancel   context.CancelFunc
	conn     net.Conn // nil until the first flight has dialled
	flight   *flight  // guarded by the pool's mutex
}

// close needs the pool's mutex. It sends no TLS alert, which could block.
func (s *socket) close() {
	if secure, ok := s.conn.(*tls.Conn); ok {
		secure.NetConn().Close()
	} else if s.conn != nil {
		s.conn.Close()
	}
	if s.ctx.Err() == nil {
		s.cancel()
		s.pool.count--
		s.pool.idle = slices.DeleteFunc(s.pool.idle, func(other *socket) bool { return other == s })
	}
}

// abort closes the socket if f is its flight, which is nil while it is idle.
func (s *socket) abort(f *flight) {
	s.pool.mutex.Lock()
	defer s.pool.mutex.Unlock()
	if s.flight == f {
		s.close()
	}
}

// send does not wait for the network, because a request fits in the send buffer of an idle connection.
func (s *socket) send(f *flight) {
	if s.conn == nil {
		go s.run(f)
		return
	}
	route, secret, body := f.encode()
	if body == nil {
		s.abort(f)
		return
	}
	request := make([]byte, 0, 200+len(secret)+len(body))
	for _, part := range [...]string{
		"POST ", s.endpoint.path, "/v1/", route, " HTTP/1.1\r\nHost: ", s.endpoint.host,
		"\r\nUser-Agent: ticketing-go\r\nContent-Type: application/json\r\nContent-Length: ", strconv.Itoa(len(body)),
	} {
		request = append(request, part...)
	}
	if secret != "" {
		request = append(append(request, "\r\nAuthorization: Bearer "...), secret...)
	}
	// The reader reports a broken connection, with a better error.
	_, _ = s.conn.Write(append(append(request, "\r\n\r\n"...), body...))
}

func (s *socket) run(first *flight) {
	conn, err := s.endpoint.dial(s.ctx, "tcp", s.endpoint.address)
	if err != nil {
		s.endFlight(false).finish(0, nil, err)
		return
	}
	s.pool.mutex.Lock()
	if s.conn = conn; s.ctx.Err() != nil {
		s.close()
	}
	s.pool.mutex.Unlock()
	s.send(first)
	expiry := time.AfterFunc(idleTimeout, func() { s.abort(nil) })
	defer expiry.Stop()
	limited := &io.LimitedReader{R: conn}
	reader := bufio.NewReaderSize(limited, 16<<10)
	for isOpen := true; isOpen; {
		limited.N = maxResponse
		status, content, isLast, err := readResponse(reader)
		isOpen = err == nil && !isLast && reader.Buffered() == 0
		expiry.Reset(idleTimeout)
		f := s.endFlight(isOpen)
		if f == nil {
			return
		}
		f.finish(status, content, err)
	}
}

// endFlight returns the socket's flight, if any, and closes the socket or makes it idle.
func (s *socket) endFlight(isReusable bool) *flight {
	p := s.pool
	p.mutex.Lock()
	defer p.mutex.Unlock()
	f := s.flight
	if s.flight = nil; f != nil && isReusable && s.ctx.Err() == nil && len(p.idle) < maxIdle {
		p.idle = append(p.idle, s)
	} else {
		s.close()
	}
	return f
}

func readResponse(reader *bufio.Reader) (status int, content []byte, isLast bool, _ error) {
	for {
		response, err := http.ReadResponse(reader, nil)
		if err != nil {
			return 0, nil, true, err
		}
		body := bytes.NewBuffer(make([]byte, 0, min(max(response.ContentLength, 0), maxResponse)+bytes.MinRead))
		if _, err = body.ReadFrom(response.Body); err != nil {
			return 0, nil, true, err
		}
		if response.Body.Close(); response.StatusCode >= http.StatusOK {
			return response.StatusCode, body.Bytes(), response.Close, nil
		}
	}
}
