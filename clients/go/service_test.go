package ticketing

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
)

// logOf returns what a client logs until it has been used and closed.
func logOf(t *testing.T, config Config, use func(*Client)) string {
	t.Helper()
	var log bytes.Buffer
	config.Logger = slog.New(slog.NewTextHandler(&log, nil))
	client, err := New(config)
	if err != nil {
		t.Fatal(err)
	}
	use(client)
	client.Close()
	return log.String()
}

// expectWarning checks that a log has one line with a text, or is empty if the text is.
func expectWarning(t *testing.T, log, text string) {
	t.Helper()
	if strings.Count(log, "\n") != min(len(text), 1) || !strings.Contains(log, text) {
		t.Errorf("want %q, got %q", text, log)
	}
}

const (
	grantResult = `{"token": 7, "request_id": "ID", "waited": 0, "valid_for": 30, "released": true}`
	stateResult = `{"version": "1", "holders": []}`
)

// serveAs starts a server with a service header, which has one response for every operation but a cancel. It also
// returns the number of cancels.
func serveAs(t *testing.T, header string, status int, result string) (url string, cancels *atomic.Int32) {
	cancels = &atomic.Int32{}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var request struct {
			ID         string `json:"request_id"`
			Operations []struct {
				ID string `json:"request_id"`
			}
		}
		_ = json.NewDecoder(r.Body).Decode(&request)
		w.Header().Set(serviceHeader, header)
		switch path.Base(r.URL.Path) {
		case "cancel":
			cancels.Add(1)
			_, _ = io.WriteString(w, `{"cancelled": "hold"}`)
		case "batch":
			_, _ = fmt.Fprintf(w, `{"results": [%s]}`, strings.Replace(result, "ID", request.Operations[0].ID, 1))
		default:
			w.WriteHeader(status)
			_, _ = io.WriteString(w, strings.Replace(result, "ID", request.ID, 1))
		}
	}))
	t.Cleanup(server.Close)
	return server.URL, cancels
}

func expectInvalid(t *testing.T, err error, text string) {
	t.Helper()
	if !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), text) {
		t.Errorf("want an invalid setting with %q, got %v", text, err)
	}
}

func TestStandaloneServerAmongSeveralIsRefused(t *testing.T) {
	const advice = "list one entry"
	ctx, stop := context.WithTimeout(context.Background(), 4*settleTimeout)
	defer stop()
	work := func(context.Context, *Ticket) error { return errors.New("the work ran") }
	for _, test := range []struct {
		status  int
		result  string
		cancels int32
	}{
		{200, grantResult, 3},
		{200, stateResult, 3},
		{409, `{"code": "still_waiting", "definite": false}`, 3},
		{503, `{"code": "unavailable", "definite": false}`, 3},
		{409, `{"code": "locked", "definite": true}`, 0},
		{401, `{"code": "unauthorized", "definite": true}`, 0},
	} {
		url, cancels := serveAs(t, "new, standalone", test.status, test.result)
		log := logOf(t, Config{URLs: []string{url + "/a", url + "/b"}}, func(client *Client) {
			expectInvalid(t, client.WithLock(ctx, "k", Options{}, work), advice)
			expectInvalid(t, client.Campaign(ctx, "k", Options{}, work), advice)
			_, err := client.Once(ctx, "k", 1, OnceOptions{}, work)
			expectInvalid(t, err, advice)
			_, err = client.Holders(ctx, "k")
			expectInvalid(t, err, url+"/a is standalone")
			for _, err := range client.WatchFresh(ctx, "k") {
				expectInvalid(t, err, advice)
			}
			if got := cancels.Load(); got != test.cancels {
				t.Errorf("%s: got %d cancels, want %d", test.result, got, test.cancels)
			}
		})
		expectWarning(t, log, "")
	}
}

func TestOneEntryOrAClusterIsAccepted(t *testing.T) {
	for header, paths := range map[string][]string{
		"standalone":            {"/a", "/a/", "/A"},
		"standalone, no-secret": {"/a"},
		"no-secret":             {"/a", "/b"},
	} {
		url, _ := serveAs(t, header, 200, stateResult)
		config := Config{Secret: Secret("secret")}
		for _, prefix := range paths {
			config.URLs = append(config.URLs, url+prefix)
		}
		logOf(t, config, func(client *Client) {
			if _, err := client.Holders(context.Background(), "k"); err != nil {
				t.Errorf("%s: %v", header, err)
			}
		})
	}
}

// clearSigns hides the user's configuration, and returns the new home directory.
func clearSigns(t *testing.T) string {
	home := t.TempDir()
	t.Setenv("HOME", home)
	for _, name := range []string{"XDG_CONFIG_HOME", "TICKETING_URL", "TICKETING_SERVERS", "TICKETING_ADMIN_SERVERS"} {
		t.Setenv(name, "")
	}
	return home
}

func TestDefaultURLIsRefusedAtAnySignOfAnotherConfiguration(t *testing.T) {
	home := clearSigns(t)
	// No request is sent, because the default port may belong to any program.
	accept := func(config Config) { expectWarning(t, logOf(t, config, func(*Client) {}), "") }
	refuse := func(sign string) {
		_, err := New(Config{})
		expectInvalid(t, err, sign)
		expectInvalid(t, err, "set TICKETING_URL and use ConfigFromEnv")
	}
	accept(Config{Secret: Secret("secret")})

	t.Setenv("TICKETING_URL", defaultURL+",https://locks.example")
	refuse("TICKETING_URL is set")
	accept(ConfigFromEnv())
	t.Setenv("TICKETING_URL", " HTTP://127.0.0.1:5280/,")
	accept(Config{})

	file := filepath.Join(home, ".config", "ticketing", "client.toml")
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	refuse(file)
	t.Setenv("TICKETING_SERVERS", "locks.example")
	refuse("TICKETING_SERVERS is set")
	accept(Config{URLs: []string{defaultURL}})
}

func TestDefaultServerThatDoesNotAskForTheSecretIsRefused(t *testing.T) {
	clearSigns(t)
	acquire := func(secret, header string) (cancelled bool, err error) {
		url, cancels := serveAs(t, header, 200, grantResult)
		logOf(t, Config{Secret: Secret(secret)}, func(client *Client) {
			// The default port may belong to any program.
			client.transport.nodes[0].endpoint.port = url[strings.LastIndex(url, ":")+1:]
			var ticket *Ticket
			ticket, err = client.Acquire(context.Background(), "k", Options{})
			if err == nil {
				err = ticket.Release(context.Background())
			}
		})
		return cancels.Load() == 1, err
	}
	cancelled, err := acquire("secret", "standalone, no-secret")
	expectInvalid(t, err, "does not ask for")
	expectInvalid(t, err, "set TICKETING_URL")
	if !cancelled {
		t.Error("the grant was kept")
	}
	for secret, header := range map[string]string{"": "standalone, no-secret", "secret": "standalone"} {
		if _, err := acquire(secret, header); err != nil {
			t.Errorf("%s: %v", header, err)
		}
	}
}
