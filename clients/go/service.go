package ticketing

import (
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

const (
	defaultURL = "http://127.0.0.1:5280"
	// serviceHeader lists what a server says about itself, as HT-8 of conformance/HTTP.md specifies.
	serviceHeader   = "Ticketing-Service"
	systemDirectory = "/etc/ticketing"
	howToSetURLs    = "set Config.URLs, or set TICKETING_URL and use ConfigFromEnv"
)

// expectations are what the configuration implies about the service.
type expectations struct {
	cluster bool // There are several URLs.
	secret  bool // The URL is only the default, and a secret is set.
}

// newExpectations fails if the URL is only the default, and there is a sign of another server.
func newExpectations(config Config, urls []string) (expectations, error) {
	if len(config.URLs) > 0 {
		isOther := func(url string) bool { return !strings.EqualFold(url, urls[0]) }
		return expectations{cluster: slices.ContainsFunc(urls, isOther)}, nil
	}
	if sign := findOtherConfig(); sign != "" {
		return expectations{}, invalid("%s", refuseDefault(sign))
	}
	return expectations{secret: config.Secret.Reveal() != "" || config.SecretFile != ""}, nil
}

// findMismatch describes how the header of a response contradicts an expectation, or returns "".
func (e expectations) findMismatch(url string, header http.Header) string {
	switch {
	case e.cluster && describesAs(header, "standalone"):
		return "the URL list has several entries, but the server at " + url + " is standalone and shares its locks " +
			"with no other; list one entry, or only the nodes of one cluster"
	case e.secret && describesAs(header, "no-secret"):
		return refuseDefault("a secret is set that this server does not ask for")
	}
	return ""
}

func describesAs(header http.Header, word string) bool {
	return slices.Contains(splitList(strings.Join(header[serviceHeader], " ")), word)
}

func refuseDefault(sign string) string {
	return fmt.Sprintf("refusing the default URL %s, because %s; to choose the servers, %s", defaultURL, sign, howToSetURLs)
}

// findOtherConfig describes a variable or file that suggests other servers than the default, or returns "".
func findOtherConfig() string {
	isOther := func(url string) bool { return !strings.EqualFold(strings.TrimRight(url, "/"), defaultURL) }
	if slices.ContainsFunc(splitList(os.Getenv("TICKETING_URL")), isOther) {
		return "TICKETING_URL is set, which only ConfigFromEnv reads"
	}
	for _, name := range []string{"TICKETING_SERVERS", "TICKETING_ADMIN_SERVERS"} {
		if os.Getenv(name) != "" {
			return name + " is set, which this library does not read"
		}
	}
	for _, directory := range configDirectories() {
		// These are the client files of `cluster init`, also where a copy of their whole directory puts them.
		for _, name := range []string{"client.toml", "client.env", "env", "client/client.toml"} {
			path := filepath.Join(directory, name)
			_, err := os.Lstat(path)
			if err == nil {
				return path + " exists, which this library does not read"
			}
			// Some ways of switching users keep the previous user's HOME, so only the system's directory counts.
			if errors.Is(err, fs.ErrPermission) && filepath.Dir(path) == systemDirectory {
				return systemDirectory + " exists and is not readable"
			}
		}
	}
	return ""
}

func configDirectories() []string {
	var directories []string
	for _, base := range []string{os.Getenv("XDG_CONFIG_HOME"), filepath.Join(os.Getenv("HOME"), ".config")} {
		if filepath.IsAbs(base) {
			directories = append(directories, filepath.Join(base, "ticketing"))
		}
	}
	return append(directories, systemDirectory)
}
