package ticketing

import (
	"context"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// rotationGrace is the time for all nodes to load a new secret.
const rotationGrace = 10 * time.Second

// A secret is the bearer token, which follows its file as HT-5 of conformance/HTTP.md specifies.
type secret struct {
	current  atomic.Pointer[string]
	accepted atomic.Bool // A server has accepted the secret since the last refusal.
	reread   func() (value string, ok bool)

	mutex      sync.Mutex
	reloading  task // nil unless the file is being read
	graceUntil time.Duration
}

func newSecret(config Config) (*secret, error) {
	value, err := config.readSecret()
	if err != nil {
		return nil, err
	}
	config.SecretFile, err = absolute(config.SecretFile)
	if err != nil {
		return nil, invalid("cannot locate the secret file: %v", err)
	}
	s := &secret{reread: config.rereadSecret}
	s.current.Store(&value)
	return s, nil
}

// absolute makes a path independent of the working directory. On Unix, [filepath.Abs] would name another file if
// ".." follows a symbolic link, also one in $PWD.
func absolute(path string) (string, error) {
	if path == "" || filepath.IsAbs(path) {
		return path, nil
	}
	if runtime.GOOS == "windows" {
		return filepath.Abs(path)
	}
	directory, err := syscall.Getwd()
	return directory + "/" + path, err
}

// rereadSecret fails if there is no file, or if the file is a pipe or is being rewritten.
func (c Config) rereadSecret() (value string, ok bool) {
	info, err := os.Stat(c.SecretFile)
	if err != nil || !info.Mode().IsRegular() {
		return "", false
	}
	value, err = c.readSecret()
	return value, err == nil
}

// mayBeRotating reports whether to retry after a server refused a secret. Nodes load a new secret one by one, so a
// secret that has worked or has just changed gets a grace period. A read of the file that outlasts ctx may still
// find a new secret.
func (s *secret) mayBeRotating(ctx context.Context, refused string, now time.Duration) bool {
	reloading := s.reload()
	await(ctx, []task{reloading})
	s.mutex.Lock()
	defer s.mutex.Unlock()
	wasAccepted := s.accepted.Swap(false)
	if wasAccepted || *s.current.Load() != refused {
		s.graceUntil = now + rotationGrace
	}
	return now < s.graceUntil || s.reloading == reloading
}

// reload reads the file on one goroutine, because a file system that hangs must not delay a renewal.
func (s *secret) reload() task {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.reloading != nil {
		return s.reloading
	}
	s.reloading = make(task)
	go func() {
		if value, ok := s.reread(); ok {
			s.current.Store(&value)
		}
		s.mutex.Lock()
		defer s.mutex.Unlock()
		close(s.reloading)
		s.reloading = nil
	}()
	return s.reloading
}
