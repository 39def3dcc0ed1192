package ticketing

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"
)

const byteOrderMark = "\ufeff"

// Config configures a [Client].
type Config struct {
	// URLs lists one standalone server, the nodes of one cluster, or a load balancer. Each IP address of a host
	// name counts as a node. With several entries, a call that reaches a standalone server fails with [ErrInvalid].
	// The default is http://127.0.0.1:5280, which is invalid if there is a sign of another server.
	URLs []string
	// Secret is the shared secret, or a secret from the server's credentials file. Set it with [Secret].
	Secret SecretValue
	// SecretFile names a file with the secret. The client reads it again when a server refuses the secret. A relative
	// path starts at the working directory at the time of [New].
	SecretFile string
	// CAFile names a PEM file of the CAs to trust instead of the system's.
	CAFile string
	// Poll is the longest that one request waits, from 1 to 20 s. The default is 10 s.
	Poll time.Duration
	// Logger receives a warning at most once a minute while requests fail, and as often for a leader's lost terms
	// and for each node whose proxy refuses batches. It receives one warning if a certificate in CAFile is damaged.
	// Jobs log a superseded number, and a result that may not be recorded. [Client.Close] logs work that is still
	// running. The default is [slog.Default].
	Logger *slog.Logger
}

// ConfigFromEnv reads TICKETING_URL (separated by commas or whitespace), TICKETING_SECRET, TICKETING_SECRET_FILE
// and TICKETING_TLS_CA. A TICKETING_URL that is set but empty gives one empty URL, which [New] refuses.
func ConfigFromEnv() Config {
	list, isSet := os.LookupEnv("TICKETING_URL")
	urls := splitList(list)
	if isSet && len(urls) == 0 {
		urls = []string{""}
	}
	return Config{
		URLs:       urls,
		Secret:     Secret(os.Getenv("TICKETING_SECRET")),
		SecretFile: os.Getenv("TICKETING_SECRET_FILE"),
		CAFile:     os.Getenv("TICKETING_TLS_CA"),
	}
}

// splitList returns the entries of a list that is separated by commas or whitespace.
func splitList(list string) []string { return strings.Fields(strings.ReplaceAll(list, ",", " ")) }

func (c Config) baseURLs() ([]string, error) {
	if len(c.URLs) == 0 {
		if c.CAFile != "" {
			return nil, invalid("a CA file is set, but the default URL http://127.0.0.1:5280 does not use "+
				"https; to give the https URL of each server's listen-http address, %s", howToSetURLs)
		}
		c.URLs = []string{defaultURL}
	}
	var urls []string
	for i, text := range c.URLs {
		if text == "" {
			return nil, invalid("URL %d is empty; if it comes from TICKETING_URL, list the servers there or unset it", i+1)
		}
		// The text stays out of the message because it may contain a password.
		u, err := url.Parse(text)
		isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
		if !isHTTP || u.Hostname() == "" || strings.ContainsAny(text, "@?#") {
			return nil, invalid("URL %d must have the form http[s]://HOST[:PORT][/PATH]", i+1)
		}
		if _, err := strconv.ParseUint(cmp.Or(u.Port(), "0"), 10, 16); err != nil {
			return nil, invalid("the port of %s is out of range", text)
		}
		if c.CAFile != "" && u.Scheme != "https" {
			return nil, invalid("a CA file is set, but %s does not use https", text)
		}
		urls = append(urls, strings.TrimRight(text, "/"))
	}
	return urls, nil
}

// tlsConfig also returns a warning, or "", about damaged certificates beside usable ones.
func (c Config) tlsConfig() (*tls.Config, string, error) {
	if c.CAFile == "" {
		return &tls.Config{}, "", nil
	}
	bundle, err := os.ReadFile(c.CAFile)
	if err != nil {
		return nil, "", invalid("cannot read the CA file: %v", err)
	}
	roots, damage := parseCAs(string(bundle))
	switch {
	case roots != nil && damage != nil:
		return &tls.Config{RootCAs: roots}, fmt.Sprintf("%s: %v", c.CAFile, damage), nil
	case roots != nil:
		return &tls.Config{RootCAs: roots}, "", nil
	case damage != nil:
		return nil, "", invalid("cannot read the CA file %s: %v", c.CAFile, damage)
	}
	return nil, "", invalid("%s contains no PEM certificate; a CA file must be PEM in UTF-8", c.CAFile)
}

func (c Config) readSecret() (string, error) {
	const maxLength = 4096
	secret := c.Secret.Reveal()
	if c.SecretFile != "" {
		if secret != "" {
			return "", invalid("set either a secret or a secret file, not both")
		}
		file, err := os.Open(c.SecretFile)
		if err != nil {
			return "", invalid("cannot read the secret file: %v", err)
		}
		defer file.Close()
		content, err := io.ReadAll(io.LimitReader(file, maxLength+3))
		if err != nil {
			return "", invalid("cannot read the secret file: %v", err)
		}
		secret = strings.TrimSuffix(string(content), "\n")
		secret = strings.TrimSuffix(secret, "\r")
		if secret == "" {
			return "", invalid("the secret file %s is empty", c.SecretFile)
		}
	}
	if strings.HasPrefix(secret, byteOrderMark) {
		return "", invalid("the secret starts with a byte order mark (BOM); remove it")
	}
	// This precedes the line breaks, which a UTF-16 file also seems to have inside.
	isUnprintable := func(r rune) bool { return (r < ' ' || r > '~') && r != '\r' && r != '\n' }
	if len(secret) > maxLength || strings.ContainsFunc(secret, isUnprintable) {
		return "", invalid("the secret must be at most %d printable ASCII characters, and a secret file must be UTF-8",
			maxLength)
	}
	if strings.HasSuffix(secret, "\n") || strings.HasSuffix(secret, "\r") {
		return "", invalid("the secret ends with a line break; remove it")
	}
	if strings.ContainsAny(secret, "\r\n") {
		return "", invalid("the secret has a line break inside, which no HTTP header can carry; use a secret of one line")
	}
	return secret, nil
}
