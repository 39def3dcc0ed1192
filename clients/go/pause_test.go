//go:build unix

package ticketing

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path"
	"runtime"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// The socket has no reader, as when the process has just resumed.
func TestIdleSocketIsCheckedBeforeItsReaderRuns(t *testing.T) {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	for name, test := range map[string]struct {
		act      func(server *net.TCPConn)
		isReused bool
	}{
		"open":   {func(*net.TCPConn) {}, true},
		"closed": {func(server *net.TCPConn) { server.Close() }, false},
		"reset": {func(server *net.TCPConn) {
			_ = server.SetLinger(0)
			server.Close()
		}, false},
		"about to close": {func(server *net.TCPConn) { _, _ = io.WriteString(server, "HTTP/1.1 408") }, false},
	} {
		var p socketPool
		n := &node{}
		idle := p.reserve(&batch{node: n}).(*socket)
		idle.conn, err = net.Dial("tcp", listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		server, err := listener.AcceptTCP()
		if err != nil {
			t.Fatal(err)
		}
		idle.endBatch(true)
		test.act(server)
		if !test.isReused {
			_, _ = idle.conn.Read(make([]byte, 1)) // waits for the event
		}
		next := p.reserve(&batch{node: n, started: time.Second})
		if isReused := next == idle; isReused != test.isReused || p.count != 1 {
			t.Errorf("%s: reused is %v, and the pool has %d sockets", name, isReused, p.count)
		}
		idle.conn.Close()
		server.Close()
	}
}

func TestWorkInASystemCallKeepsRenewingOnOneProcessor(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	pipe := make([]int, 2)
	if err := syscall.Pipe(pipe); err != nil {
		t.Fatal(err)
	}
	defer syscall.Close(pipe[0])
	defer syscall.Close(pipe[1])
	var renewals atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var request fields
		_ = json.NewDecoder(r.Body).Decode(&request)
		if path.Base(r.URL.Path) == "renew" && renewals.Add(1) == 5 {
			_, _ = syscall.Write(pipe[1], []byte{0})
		}
		// This validity makes the next renewal due.
		const format = `{"token": 7, "request_id": %q, "waited": 0, "valid_for": 20, "released": true}`
		_, _ = fmt.Fprintf(w, format, request.RequestID)
	}))
	defer server.Close()
	client := newClient(t, Config{URLs: []string{server.URL}})
	err := client.WithLock(context.Background(), "k", Options{}, func(context.Context, *Ticket) error {
		_, err := syscall.Read(pipe[0], make([]byte, 1))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
