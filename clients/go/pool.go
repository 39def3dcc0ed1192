package ticketing

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"
)

const (
	idleTimeout = 30 * time.Second
	maxIdle     = 256
	maxResponse = 4 << 20
	// freshPeriod is how long after the start of its last request a socket is reused without a check.
	freshPeriod = 100 * time.Millisecond
	// targetConnections is the size from which a new socket replaces an idle one to another node.
	targetConnections = 2 * maxBatches
)

// A pool lends HTTP/1.1 connections, each to one batch at a time.
type pool interface {
	// reserve returns a connection to the batch's node. It neither blocks nor calls the batch.
	reserve(*batch) connection
	// closeIdle is for when a connection has died silently, as in a load balancer's failover. The idle ones may
	// have too, and trying them one by one could use up a lease.
	closeIdle()
}

// A connection calls the batch's encode when it is ready to write, and then its finish once.
type connection interface {
	send(*batch)
	// abort makes the batch fail soon. It does not wait for the network or call the batch.
	abort(*batch)
}

// A socketPool writes a request on the caller's goroutine. [http.Transport] passes each one through two more
// goroutines, which doubles the CPU time of a lone request. The zero value is empty.
type socketPool struct {
	mutex sync.Mutex
	idle  []*socket // most recently used last
	count int       // including those in use
}

func (p *socketPool) reserve(b *batch) connection {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	for i, s := range slices.Backward(p.idle) {
		if s.node != b.node {
			continue
		}
		// After a pause of the process, the caller can run before the reader. A release that failed on a closed
		// socket would hide a broken hold (HR-5).
		if b.started-s.usedAt >= freshPeriod && isReadable(s.netConn()) {
			s.close()
			continue
		}
		p.idle = slices.Delete(p.idle, i, i+1)
		s.batch = b
		s.usedAt = b.started
		return s
	}
	if p.count >= targetConnections && len(p.idle) > 0 {
		p.idle[0].close()
	}
	p.count++
	s := &socket{pool: p, node: b.node, batch: b, usedAt: b.started}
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
	pool   *socketPool
	node   *node
	ctx    context.Context
	cancel context.CancelFunc
	conn   net.Conn      // nil until the first batch has dialled
	batch  *batch        // guarded by the pool's mutex
	usedAt time.Duration // when the latest batch started; guarded likewise
}

// netConn returns the connection beneath TLS, or nil before the first dial.
func (s *socket) netConn() net.Conn {
	if secure, ok := s.conn.(*tls.Conn); ok {
		return secure.NetConn()
	}
	return s.conn
}

// close needs the pool's mutex. It sends no TLS alert, which could block.
func (s *socket) close() {
	if conn := s.netConn(); conn != nil {
		conn.Close()
	}
	if s.ctx.Err() == nil {
		s.cancel()
		s.pool.count--
		s.pool.idle = slices.DeleteFunc(s.pool.idle, func(other *socket) bool { return other == s })
	}
}

// abort closes the socket if b is its batch, which is nil while it is idle.
func (s *socket) abort(b *batch) {
	s.pool.mutex.Lock()
	defer s.pool.mutex.Unlock()
	if s.batch == b {
		s.close()
	}
}

// send does not wait for the network, because a request fits in the send buffer of an idle connection.
func (s *socket) send(b *batch) {
	if s.conn == nil {
		go s.run(b)
		return
	}
	route, secret, body := b.encode()
	if body == nil {
		s.abort(b)
		return
	}
	// The reader reports a broken connection, with a better error.
	_, _ = s.conn.Write(formatRequest(s.node.endpoint, route, secret, body))
}

// formatRequest replaces [http.Request.Write], which adds a third to the instructions of a lone call. Every part
// has been validated.
func formatRequest(e *endpoint, route, secret string, body []byte) []byte {
	request := make([]byte, 0, 256+len(secret)+len(body))
	add := func(parts ...string) {
		for _, part := range parts {
			request = append(request, part...)
		}
	}
	add("POST ", e.path, "/v1/", route, " HTTP/1.1\r\n")
	add("Host: ", e.hostHeader, "\r\n")
	add("User-Agent: ticketing-go\r\nContent-Type: application/json\r\n")
	if secret != "" {
		add("Authorization: Bearer ", secret, "\r\n")
	}
	add("Content-Length: ", strconv.Itoa(len(body)), "\r\n\r\n")
	return append(request, body...)
}

func (s *socket) connect(t *transport) error {
	ip, err := t.locate(s.ctx, s.node)
	if err != nil {
		return err
	}
	e := s.node.endpoint
	conn, err := e.dial(s.ctx, "tcp", net.JoinHostPort(ip, e.port))
	if err != nil {
		return err
	}
	s.pool.mutex.Lock()
	defer s.pool.mutex.Unlock()
	s.conn = conn
	if s.ctx.Err() != nil {
		s.close()
	}
	return nil
}

// run connects, sends the first batch, and reads responses until the socket closes.
func (s *socket) run(first *batch) {
	t := first.transport
	if err := s.connect(t); err != nil {
		b := s.endBatch(false)
		b.finish(httpResponse{}, err)
		return
	}
	s.send(first)
	expiry := time.AfterFunc(idleTimeout, func() { s.abort(nil) })
	defer expiry.Stop()
	limited := &io.LimitedReader{R: s.conn}
	reader := bufio.NewReaderSize(limited, 16<<10)
	for {
		limited.N = maxResponse
		response, err := readResponse(reader)
		isReusable := err == nil && !response.isLast && reader.Buffered() == 0
		expiry.Reset(idleTimeout)
		b := s.endBatch(isReusable)
		if b == nil {
			return
		}
		b.finish(response, err)
		if !isReusable {
			return
		}
	}
}

// endBatch returns the socket's batch, if any, and closes the socket or makes it idle.
func (s *socket) endBatch(isReusable bool) *batch {
	p := s.pool
	p.mutex.Lock()
	defer p.mutex.Unlock()
	b := s.batch
	s.batch = nil
	if b != nil && isReusable && s.ctx.Err() == nil && len(p.idle) < maxIdle {
		p.idle = append(p.idle, s)
	} else {
		s.close()
	}
	return b
}

// An httpResponse is a final response that has been read to its end.
type httpResponse struct {
	status  int
	header  http.Header
	content []byte
	isLast  bool // The server closes the connection.
}

func readResponse(reader *bufio.Reader) (httpResponse, error) {
	for {
		response, err := http.ReadResponse(reader, nil)
		if err != nil {
			return httpResponse{}, err
		}
		size := min(max(response.ContentLength, 0), maxResponse)
		body := bytes.NewBuffer(make([]byte, 0, size+bytes.MinRead))
		if _, err := body.ReadFrom(response.Body); err != nil {
			return httpResponse{}, err
		}
		response.Body.Close()
		if response.StatusCode >= http.StatusOK {
			return httpResponse{response.StatusCode, response.Header, body.Bytes(), response.Close}, nil
		}
	}
}
