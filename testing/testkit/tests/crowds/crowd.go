// The crowd of one cell: crowd ADDRESS TRANSPORT KIND SIZE HELD-KEY. It prints what its members got, as JSON.
package main

import (
	"bufio"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strconv"
	"strings"
	"time"
)

// A member that gets no answer keeps its connection for longer than the holder's lease.
const stay = 13 * time.Second

// A refusal is quick if it arrives within this time of the connection, or of the volley if that is later.
const quick = 5 * time.Second

// The members of a bulky crowd arrive at this interval, and send this many bytes in a header.
const (
	bulkyInterval = 2 * time.Millisecond
	bulkyHeader   = 15000
)

// The members of a pulsing crowd connect, send their requests together at the next pulse, and repeat that for a while.
// The pulse is shorter than the 250 ms after which a server may close a silent connection.
const (
	pulse         = 200 * time.Millisecond
	pulseDuration = 40 * time.Second
)

var address, transport, kind = os.Args[1], os.Args[2], os.Args[3]

// The members of a volley connect first. At this time, they all send a bulky header and a body of the same size.
var volleyAt = time.Now().Add(2500 * time.Millisecond)
var isVolley = strings.HasSuffix(kind, "_volley")

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func random() string {
	return fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64())
}

func overTCP(conn net.Conn, key string, wait byte) (bool, error) {
	replies := bufio.NewReader(conn)
	line, err := replies.ReadString('\n')
	nonce, isChallenge := strings.CutPrefix(strings.TrimSpace(line), "sha256 ")
	if !isChallenge {
		return false, err
	}
	digest := sha256.Sum256([]byte(nonce))
	request := base64.RawURLEncoding.EncodeToString(digest[:]) + "\n"
	if kind != "idle" {
		request += "A" + string([]byte{wait, 60, 0, 0, 0, 0, 0, 0, 0, 1}) + key + "\n"
	}
	if _, err := conn.Write([]byte(request)); err != nil {
		return false, err
	}
	for {
		if line, err = replies.ReadString('\n'); err != nil || line[0] != 'L' {
			return strings.HasPrefix(line, "A"), err
		}
	}
}

func overHTTP(conn net.Conn, key string, wait byte) (bool, error) {
	if kind != "idle" {
		body := fmt.Sprintf(`{"key": %q, "wait": %d, "request_id": %q}`, key, wait, random())
		cookie := ""
		if kind == "bulky" || isVolley {
			cookie = "Cookie: " + strings.Repeat("x", bulkyHeader) + "\r\n"
		}
		if isVolley {
			body += strings.Repeat(" ", bulkyHeader)
			time.Sleep(time.Until(volleyAt))
		}
		if kind == "pulse" {
			time.Sleep(time.Until(time.Now().Truncate(pulse).Add(pulse)))
		}
		const request = "POST /v1/acquire HTTP/1.1\r\nHost: %s\r\n%sContent-Length: %d\r\n\r\n%s"
		if _, err := fmt.Fprintf(conn, request, address, cookie, len(body), body); err != nil {
			return false, err
		}
	}
	line, err := bufio.NewReader(conn).ReadString('\n')
	return strings.HasPrefix(line, "HTTP/1.1 200"), err
}

func leave(socket net.Conn) {
	if kind == "bulky" || isVolley {
		// Like a pool, keep the connection until the server closes it or the deadline passes.
		_, _ = io.Copy(io.Discard, socket)
	}
	check(socket.Close())
}

func member(config *tls.Config) string {
	conn, err := net.DialTimeout("tcp", address, stay)
	if err != nil {
		return "unconnected"
	}
	defer leave(conn)
	connected := time.Now()
	check(conn.SetDeadline(connected.Add(stay)))
	key := random()
	wait := byte(0)
	ask := overHTTP
	if strings.HasPrefix(kind, "wait") {
		key = os.Args[5]
		wait = 120
	}
	switch transport {
	case "tcp":
		ask = overTCP
	case "https":
		secure := tls.Client(conn, config)
		if secure.Handshake() != nil {
			return "unconnected"
		}
		conn = secure
	}
	switch isGranted, err := ask(conn, key, wait); {
	case isGranted:
		return "granted"
	case errors.Is(err, os.ErrDeadlineExceeded):
		return "pending"
	case err != nil:
		return "closed"
	case time.Since(connected) > quick && (!isVolley || time.Since(volleyAt) > quick):
		return "refused late"
	}
	return "refused"
}

// Like the TCP libraries, a member reconnects, because a server keeps only 1,024 connections that have yet to authenticate.
func persistentMember(config *tls.Config) string {
	outcome := member(config)
	for start := time.Now(); kind == "pulse" && time.Since(start) < pulseDuration; {
		if outcome != "granted" && outcome != "refused" {
			return outcome
		}
		outcome = member(config)
	}
	for tries := 1; tries < 6 && transport == "tcp" && outcome == "closed"; tries++ {
		time.Sleep(time.Duration(rand.IntN(tries*500)) * time.Millisecond)
		outcome = member(config)
	}
	return outcome
}

func main() {
	host, _, err := net.SplitHostPort(address)
	check(err)
	config := &tls.Config{ServerName: host, RootCAs: x509.NewCertPool(), CurvePreferences: []tls.CurveID{tls.X25519}}
	if transport == "https" {
		certificate, err := os.ReadFile("cert.pem")
		check(err)
		config.RootCAs.AppendCertsFromPEM(certificate)
	}
	size, err := strconv.Atoi(os.Args[4])
	check(err)
	results := make(chan string)
	outcomes := map[string]int{}
	for range size {
		go func() { results <- persistentMember(config) }()
		if kind == "bulky" {
			time.Sleep(bulkyInterval)
		}
	}
	for range size {
		outcomes[<-results]++
	}
	check(json.NewEncoder(os.Stdout).Encode(outcomes))
}
