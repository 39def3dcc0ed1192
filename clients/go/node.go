package ticketing

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"
)

const (
	lookupInterval = 500 * time.Millisecond // between two lookups of a name
	lookupTimeout  = 10 * time.Second
)

// An endpoint is one URL.
type endpoint struct {
	url, host, port  string
	hostHeader, path string
	dial             func(ctx context.Context, network, address string) (net.Conn, error)

	// The transport's mutex guards these.
	lookup     task          // the latest
	nextLookup time.Duration // never while a lookup is running, or if the host is an IP address
	lookupErr  error
}

// A node is one IP address of an endpoint. The transport's mutex guards it.
type node struct {
	endpoint *endpoint
	ip       string // empty until the first lookup of the endpoint's name succeeds

	unbatchedUntil    time.Duration
	ambiguousFailures int  // of batches, in a row
	servesOtherRoutes bool // The API has responded since the second of those failures.
}

// newNodes returns one node for each URL.
func newNodes(urls []string, tlsConfig *tls.Config) ([]*node, error) {
	var nodes []*node
	for _, text := range urls {
		u, hostHeader, err := parseURL(text)
		if err != nil {
			return nil, invalid("cannot use the URL %s: %v", text, err)
		}
		e := &endpoint{url: text, host: u.Hostname(), hostHeader: hostHeader, path: u.EscapedPath()}
		if u.Scheme == "https" {
			config := tlsConfig.Clone()
			config.ServerName = e.host
			e.dial = (&tls.Dialer{NetDialer: &net.Dialer{Timeout: 2 * settleTimeout}, Config: config}).DialContext
			e.port = cmp.Or(u.Port(), "443")
		} else {
			e.dial = (&net.Dialer{Timeout: settleTimeout}).DialContext
			e.port = cmp.Or(u.Port(), "80")
		}
		n := &node{endpoint: e}
		if _, err := netip.ParseAddr(e.host); err == nil {
			n.ip = e.host
			e.nextLookup = never
		}
		nodes = append(nodes, n)
	}
	return nodes, nil
}

// parseURL also returns the Host header. Only net/http can convert an international name, by writing a request.
func parseURL(text string) (_ *url.URL, hostHeader string, _ error) {
	request, err := http.NewRequest(http.MethodGet, text, nil)
	if err != nil {
		return nil, "", err
	}
	var written bytes.Buffer
	if err := request.Write(&written); err != nil {
		return nil, "", err
	}
	parsed, err := http.ReadRequest(bufio.NewReader(&written))
	if err != nil {
		return nil, "", err
	}
	// The header lacks the zone of an IPv6 address.
	if !strings.HasPrefix(parsed.Host, "[") {
		request.URL.Host = parsed.Host
	}
	return request.URL, parsed.Host, nil
}

// String needs the transport's mutex.
func (n *node) String() string {
	if n.ip == "" || n.ip == n.endpoint.host {
		return n.endpoint.url
	}
	return fmt.Sprintf("%s (%s)", n.endpoint.url, n.ip)
}

func (t *transport) nodeCount() int {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return len(t.nodes)
}

// position returns the index of a node. If a lookup has dropped the node, the first one of its endpoint stands in.
// The caller holds the mutex.
func (t *transport) position(n *node) int {
	if i := slices.Index(t.nodes, n); i >= 0 {
		return i
	}
	return slices.IndexFunc(t.nodes, func(other *node) bool { return other.endpoint == n.endpoint })
}

// leave returns the node to try after one that failed. Later calls also start there.
func (t *transport) leave(failed *node) *node {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	i := t.position(failed)
	if t.nodes[i] == failed {
		i = (i + 1) % len(t.nodes)
	}
	t.preferred.CompareAndSwap(failed, t.nodes[i])
	return t.nodes[i]
}

// blame looks the name of a node that failed up again, and returns the error with that node's name.
func (t *transport) blame(n *node, err error) error {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	e := n.endpoint
	t.refresh(e)
	switch {
	case n.ip == "" && e.lookupErr == nil:
		return fmt.Errorf("%v: the lookup of %s has not finished", n, e.host)
	case n.ip == "":
		return fmt.Errorf("%v: %w", n, e.lookupErr)
	case e.lookupErr != nil:
		return fmt.Errorf("%v: %w, and the address may be out of date: %w", n, err, e.lookupErr)
	}
	return fmt.Errorf("%v: %w", n, err)
}

// locate returns the IP address for a new connection. It waits for a lookup only if no address is known.
func (t *transport) locate(ctx context.Context, n *node) (string, error) {
	t.mutex.Lock()
	t.refresh(n.endpoint)
	ip := n.ip
	lookup := n.endpoint.lookup
	t.mutex.Unlock()
	if ip != "" {
		return ip, nil
	}
	await(ctx, []task{lookup})
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if n.ip == "" {
		return "", cmp.Or(n.endpoint.lookupErr, ctx.Err())
	}
	return n.ip, nil
}

// refresh starts a lookup, unless one is running or has just finished. The caller holds the mutex.
func (t *transport) refresh(e *endpoint) {
	if t.now() < e.nextLookup {
		return
	}
	e.nextLookup = never
	e.lookup = make(task)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
		defer cancel()
		ips, err := t.lookupHost(ctx, e.host)
		if err == nil && len(ips) == 0 {
			err = fmt.Errorf("%s has no address", e.host)
		}
		t.mutex.Lock()
		defer t.mutex.Unlock()
		if err == nil {
			t.replaceNodes(e, otherFamilySecond(ips))
		}
		e.lookupErr = err
		e.nextLookup = t.now() + lookupInterval
		close(e.lookup)
	}()
}

// replaceNodes gives an endpoint one node for each address. The nodes that remain keep their order, so that a
// resolver that rotates its answers cannot lead back to a node that has just failed.
func (t *transport) replaceNodes(e *endpoint, ips []string) {
	var before, own, after []*node
	for _, n := range t.nodes {
		switch {
		case n.endpoint == e:
			own = append(own, n)
		case own == nil:
			before = append(before, n)
		default:
			after = append(after, n)
		}
	}
	own[0].ip = cmp.Or(own[0].ip, ips[0])
	own = slices.DeleteFunc(own, func(n *node) bool { return !slices.Contains(ips, n.ip) })
	for _, ip := range ips {
		if !slices.ContainsFunc(own, func(n *node) bool { return n.ip == ip }) {
			own = append(own, &node{endpoint: e, ip: ip})
		}
	}
	t.nodes = slices.Concat(before, own, after)
	t.preferred.Store(t.nodes[t.position(t.preferred.Load())])
}

// otherFamilySecond reorders addresses so that a network that drops IPv6 or IPv4 costs only one timeout.
func otherFamilySecond(ips []string) []string {
	isIPv6 := strings.Contains(ips[0], ":")
	i := slices.IndexFunc(ips, func(ip string) bool { return strings.Contains(ip, ":") != isIPv6 })
	if i < 0 {
		return ips
	}
	return slices.Concat(ips[:1], ips[i:i+1], ips[1:i], ips[i+1:])
}
