package ticketing

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestInvalidConfigIsRefusedWithoutShowingSecrets(t *testing.T) {
	https := []string{"https://127.0.0.1:1"}
	for _, config := range []Config{
		{URLs: []string{"127.0.0.1:5280"}},
		{URLs: []string{"http://user:hunter2@127.0.0.1:1"}},
		{URLs: []string{"http://127.0.0.1:65536"}},
		{URLs: []string{"http://:1"}},
		{Secret: Secret("hunter2\n")},
		{Secret: Secret("hunter2"), SecretFile: "go.mod"},
		{SecretFile: os.DevNull},
		{SecretFile: "missing"},
		{URLs: https, CAFile: "go.mod"},
		{Poll: time.Minute},
	} {
		if _, err := New(config); !errors.Is(err, ErrInvalid) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%+v: got %v", config, err)
		}
	}
}

func TestEnvironmentConfiguresTLSAndTheSecret(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") == "Bearer secret" && r.URL.Path == "/locks/v1/watch" {
			_, _ = io.WriteString(w, `{"version": "1", "holders": [], "waiting": 3}`)
		}
	}))
	defer server.Close()
	ca := filepath.Join(t.TempDir(), "ca.pem")
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	if err := os.WriteFile(ca, certificate, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("TICKETING_URL", server.URL+"/wrong, "+server.URL+"/locks/")
	t.Setenv("TICKETING_SECRET", "secret")
	t.Setenv("TICKETING_SECRET_FILE", "")
	t.Setenv("TICKETING_TLS_CA", ca)
	client, err := New(ConfigFromEnv())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if state, err := client.Holders(context.Background(), "k"); err != nil || state.Waiting != 3 {
		t.Fatalf("got %+v, %v", state, err)
	}
}

func TestEmptyURLVariableIsRefused(t *testing.T) {
	for _, list := range []string{"", " \n", ","} {
		t.Setenv("TICKETING_URL", list)
		_, err := ConfigFromEnv().baseURLs()
		if !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), "is empty; if it comes from TICKETING_URL") {
			t.Errorf("%q: got %v", list, err)
		}
	}
	if err := os.Unsetenv("TICKETING_URL"); err != nil {
		t.Fatal(err)
	}
	if urls, err := ConfigFromEnv().baseURLs(); err != nil || urls[0] != defaultURL {
		t.Errorf("got %v, %v", urls, err)
	}
}

func TestCAFileWithoutURLsNamesTheVariable(t *testing.T) {
	_, err := Config{CAFile: "ca.pem"}.baseURLs()
	if err == nil || !strings.Contains(err.Error(), "TICKETING_URL and use ConfigFromEnv") {
		t.Fatalf("got %v", err)
	}
}

func TestDamagedCertificateInACAFileCausesOneWarning(t *testing.T) {
	_, path := certify(t, "locks.example")
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	whole := string(content)
	truncated := whole[:len(whole)/2]
	const notDER = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
	for bundle, want := range map[string]string{
		whole + "A comment\n" + whole: "",
		whole + truncated:             path + ": certificate 2: it is truncated",
		whole + whole[1:]:             "certificate 2: it is truncated",
		truncated + "\n" + whole:      "certificate 1: it is truncated",
		whole + notDER + whole:        "certificate 2: x509: malformed",
	} {
		if err := os.WriteFile(path, []byte(bundle), 0o600); err != nil {
			t.Fatal(err)
		}
		config := Config{URLs: []string{"https://locks.example"}, CAFile: path}
		expectWarning(t, logOf(t, config, func(*Client) {}), want)
	}
}

func TestUnreadableCAFileNamesTheCause(t *testing.T) {
	_, path := certify(t, "locks.example")
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	utf16 := "\xff\xfe" + strings.Join(strings.Split(string(content), ""), "\x00") + "\x00"
	block, _ := pem.Decode(content)
	// The serial number 1 follows the version.
	block.Bytes = bytes.Replace(block.Bytes, []byte{2, 1, 2, 2, 1, 1}, []byte{2, 1, 2, 2, 1, 0xff}, 1)
	negative := string(pem.EncodeToMemory(block))
	for bundle, want := range map[string]string{utf16: "must be PEM in UTF-8", negative: "negative serial number"} {
		if err := os.WriteFile(path, []byte(bundle), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := New(Config{URLs: []string{"https://127.0.0.1:1"}, CAFile: path})
		if !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestEveryCertificateOfAJoinedCAFileIsRead(t *testing.T) {
	const key = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----"
	want := x509.NewCertPool()
	var files []string
	for _, name := range []string{"a.example", "b.example"} {
		_, path := certify(t, name)
		content, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		want.AppendCertsFromPEM(content)
		files = append(files, strings.TrimSpace(string(content)))
	}
	for _, between := range []string{"", " ", key, "subject=CN = b\n"} {
		joined := strings.Join(files, between)
		for _, bundle := range []string{joined, "  " + strings.ReplaceAll(joined, "\n", "\r\n  ")} {
			if roots, err := parseCAs(bundle); err != nil || !want.Equal(roots) {
				t.Errorf("%q: got %v", bundle, err)
			}
		}
	}
	wide := strings.Join(strings.Split(files[1], ""), "\x00")
	for _, skipped := range []string{files[1][1:], strings.ReplaceAll(files[1], "CERTIFICATE", "PKCS7"), wide} {
		if roots, err := parseCAs(files[0] + "\n" + skipped); roots == nil || err == nil {
			t.Errorf("%q: got %v, %v", skipped, roots, err)
		}
	}
}

func TestByteOrderMarksInACAFileAreIgnored(t *testing.T) {
	want := x509.NewCertPool()
	bundle := ""
	for _, name := range []string{"a.example", "b.example"} {
		_, path := certify(t, name)
		content, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		want.AppendCertsFromPEM(content)
		bundle += "\ufeff" + string(content)
	}
	path := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(path, []byte(bundle), 0o600); err != nil {
		t.Fatal(err)
	}
	config, warning, err := Config{CAFile: path}.tlsConfig()
	if err != nil || warning != "" {
		t.Fatalf("got %q, %v", warning, err)
	}
	if !config.RootCAs.Equal(want) {
		t.Error("a certificate is missing")
	}
}

func TestInvisibleCharactersInASecretAreNamed(t *testing.T) {
	path := filepath.Join(t.TempDir(), "secret")
	for secret, want := range map[string]string{
		"hunter2\n":                 "ends with a line break",
		"hunter2\r":                 "ends with a line break",
		"\ufeffhunter2":             "starts with a byte order mark",
		"hunter\n2":                 "line break inside",
		"hunter\r\n2":               "line break inside",
		"\xff\xfeh\x00\r\x00\n\x00": "must be UTF-8",
	} {
		if err := os.WriteFile(path, []byte(secret+"\r\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		for _, config := range []Config{{Secret: Secret(secret)}, {SecretFile: path}} {
			if _, err := New(config); !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), want) {
				t.Errorf("%q: got %v", secret, err)
			}
		}
	}
}
