package ticketing

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"io"
	"log"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const freeKey = `{"version": "1", "holders": []}`

// records has the IPv4 addresses of each name.
var records = map[string][]string{
	"lock_service.test": {"127.0.0.1"},
	"other.test":        {"127.0.0.1"},
	"cluster.test":      {"127.0.0.1", "127.0.0.2"},
}

// TestMain keeps all DNS queries inside the process.
func TestMain(m *testing.M) {
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go answerQuery(server)
		return client, nil
	}}
	os.Exit(m.Run())
}

// answerQuery serves one DNS query in TCP framing.
func answerQuery(conn net.Conn) {
	defer conn.Close()
	const headerSize, typeA = 12, 1
	framed := make([]byte, 1500)
	if _, err := conn.Read(framed); err != nil {
		return
	}
	query := framed[2:]
	var labels []string
	end := headerSize
	for query[end] > 0 {
		next := end + 1 + int(query[end])
		labels = append(labels, string(query[end+1:next]))
		end = next
	}
	var ips []string
	if query[end+2] == typeA {
		ips = records[strings.Join(labels, ".")]
	}
	answer := []byte{query[0], query[1], 0x85, 0x80, 0, 1, 0, byte(len(ips)), 0, 0, 0, 0}
	answer = append(answer, query[headerSize:end+5]...)
	for _, ip := range ips {
		answer = append(answer, 0xc0, headerSize, 0, typeA, 0, 1, 0, 0, 0, 0, 0, 4)
		answer = append(answer, net.ParseIP(ip).To4()...)
	}
	_, _ = conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(answer))), answer...))
}

// serveAt returns a server that is not yet started, and its port.
func serveAt(t *testing.T, address string, handler http.HandlerFunc) (*httptest.Server, string) {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	config := &http.Server{Handler: handler, ErrorLog: log.New(io.Discard, "", 0)}
	server := &httptest.Server{Listener: listener, Config: config}
	t.Cleanup(server.Close)
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	return server, port
}

// certify returns a self-signed certificate for a name, and a CA file that trusts it.
func certify(t *testing.T, name string) (tls.Certificate, string) {
	public, private, _ := ed25519.GenerateKey(rand.Reader)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: []string{name}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600); err != nil {
		t.Fatal(err)
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}, path
}

func newClient(t *testing.T, config Config) *Client {
	client, err := New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

func TestFrozenAddressOfANameIsLeft(t *testing.T) {
	t.Parallel()
	// The address that gets the first request freezes, so the resolver's order does not matter.
	var first sync.Once
	var frozen string
	var ignored atomic.Int64
	handler := func(w http.ResponseWriter, r *http.Request) {
		local := r.Context().Value(http.LocalAddrContextKey).(net.Addr).String()
		first.Do(func() { frozen = local })
		_, _ = io.Copy(io.Discard, r.Body)
		if local == frozen {
			ignored.Add(1)
			<-r.Context().Done()
			return
		}
		w.Header().Set("Connection", "close")
		_, _ = io.WriteString(w, freeKey)
	}
	server, port := serveAt(t, "127.0.0.1:0", handler)
	server.Start()
	server, _ = serveAt(t, "127.0.0.2:"+port, handler)
	server.Start()
	client := newClient(t, Config{URLs: []string{"http://cluster.test:" + port}})
	for range 3 {
		if _, err := client.Holders(context.Background(), "k"); err != nil {
			t.Fatal(err)
		}
	}
	if count := ignored.Load(); count != 1 {
		t.Fatalf("the frozen address got %d requests", count)
	}
}

func TestAddressKeepsItsNameForTLSAndTheHostHeader(t *testing.T) {
	t.Parallel()
	const name = "lock_service.test"
	certificate, ca := certify(t, name)
	server, port := serveAt(t, "127.0.0.1:0", func(w http.ResponseWriter, r *http.Request) {
		if r.TLS.ServerName == name && strings.HasPrefix(r.Host, name+":") {
			_, _ = io.WriteString(w, freeKey)
		}
	})
	server.TLS = &tls.Config{Certificates: []tls.Certificate{certificate}}
	server.StartTLS()
	client := newClient(t, Config{URLs: []string{"https://" + name + ":" + port}, CAFile: ca})
	if _, err := client.Holders(context.Background(), "k"); err != nil {
		t.Fatal(err)
	}
}

func TestCertificateOfAnotherHostGetsNoSecret(t *testing.T) {
	t.Parallel()
	certificate, ca := certify(t, "lock_service.test")
	server, port := serveAt(t, "127.0.0.1:0", func(http.ResponseWriter, *http.Request) { t.Error("a request was sent") })
	server.TLS = &tls.Config{Certificates: []tls.Certificate{certificate}}
	server.StartTLS()
	var clients sync.WaitGroup
	// The second address of cluster.test refuses connections, which must not hide the cause.
	for _, host := range []string{"other.test", "cluster.test", "127.0.0.1"} {
		for _, caFile := range []string{ca, ""} {
			config := Config{URLs: []string{"https://" + host + ":" + port}, CAFile: caFile, Secret: Secret("hunter2")}
			client := newClient(t, config)
			clients.Add(1)
			go func() {
				defer clients.Done()
				_, err := client.Holders(context.Background(), "k")
				if !errors.Is(err, ErrUnavailable) || !strings.Contains(err.Error(), "certificate") ||
					!strings.Contains(err.Error(), host) || strings.Contains(err.Error(), "listen-http") {
					t.Errorf("%s with the CA file %q: got %v", host, caFile, err)
				}
			}()
		}
	}
	clients.Wait()
}
