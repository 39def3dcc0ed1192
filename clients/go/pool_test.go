package ticketing

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"
)

func TestEndpointsFollowTheURL(t *testing.T) {
	for text, want := range map[string]string{
		"http://a":                      "a:80 a ",
		"https://a/locks%20":            "a:443 a /locks%20",
		"http://[fe80::1%25lo]:1":       "[fe80::1%lo]:1 [fe80::1]:1 ",
		"https://bücher.example:8443/é": "xn--bcher-kva.example:8443 xn--bcher-kva.example:8443 /%C3%A9",
	} {
		nodes, err := newNodes([]string{text}, &tls.Config{})
		if err != nil {
			t.Fatal(err)
		}
		e := nodes[0].endpoint
		request, err := http.ReadRequest(bufio.NewReader(bytes.NewReader(formatRequest(e, "watch", "", []byte("{}")))))
		if err != nil {
			t.Fatal(err)
		}
		got := net.JoinHostPort(e.host, e.port) + " " + request.Host + " " + request.RequestURI
		if got != want+"/v1/watch" {
			t.Errorf("%s: got %s", text, got)
		}
	}
}

func TestConnectionIsReusedOnlyAfterACleanResponse(t *testing.T) {
	const state = `{"version": "1", "holders": []}`
	sized := fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(state), state)
	chunked := fmt.Sprintf("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", len(state), state)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	client, _ := New(Config{URLs: []string{"http://" + listener.Addr().String()}})
	defer client.Close()
	var conn net.Conn
	for _, step := range []struct {
		response, later string
		isReused        bool
	}{
		{"HTTP/1.1 103 Early Hints\r\n\r\n" + sized, "", true},
		{chunked, "", true},
		{sized + sized, "", false},
		{sized, "HTTP/1.1 408 Request Timeout\r\nContent-Length: 0\r\n\r\n", false},
		{"HTTP/1.1 200 OK\r\nConnection: close" + sized[len("HTTP/1.1 200 OK"):], "", false},
	} {
		result := make(chan error)
		go func() { _, err := client.Holders(context.Background(), "k"); result <- err }()
		if conn == nil {
			conn, err = listener.Accept()
			if err != nil {
				t.Fatal(err)
			}
			_ = conn.SetDeadline(time.Now().Add(20 * time.Second))
		}
		request, err := http.ReadRequest(bufio.NewReader(conn))
		if err != nil {
			t.Fatal(err)
		}
		_, _ = io.Copy(io.Discard, request.Body)
		_, _ = io.WriteString(conn, step.response)
		if err := <-result; err != nil {
			t.Fatalf("%q: %v", step.response, err)
		}
		if !step.isReused {
			_, _ = io.WriteString(conn, step.later)
			if rest, err := io.ReadAll(conn); len(rest) > 0 || err != nil {
				t.Fatalf("%q: the client did not close the connection: %q, %v", step.response, rest, err)
			}
			conn.Close()
			conn = nil
		}
	}
}

func TestIdleSocketsToOtherNodesKeepThePoolWithinSixteen(t *testing.T) {
	var p socketPool
	for range 3 {
		n := &node{}
		var sockets []connection
		for range maxBatches {
			sockets = append(sockets, p.reserve(&batch{node: n}))
		}
		for _, s := range sockets {
			s.(*socket).endBatch(true)
		}
	}
	if p.count != 16 {
		t.Fatalf("the pool has %d sockets", p.count)
	}
}
