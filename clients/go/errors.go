package ticketing

import (
	"errors"
	"fmt"
	"time"
)

// Errors from operations. Test for them with [errors.Is]. After an acquire fails with any of them
// except ErrIndeterminate, nothing is held.
var (
	// ErrInvalid means that an argument or setting is invalid, or that the URLs lead to the wrong service.
	ErrInvalid = errors.New("invalid argument")
	// ErrLocked means that the lock did not become free within the wait. See [ServerError.Blocker].
	ErrLocked = errors.New("lock is held")
	// ErrBusy means that the server is at an admission limit. Retry with backoff.
	ErrBusy = errors.New("server is busy")
	// ErrUnavailable means that no node gave a final response in time, or that storage has failed.
	ErrUnavailable = errors.New("lock service unavailable")
	// ErrIndeterminate means that the lock may be held on the caller's behalf until its lease expires.
	ErrIndeterminate = errors.New("outcome unknown")
	// ErrAuth means that the secret is wrong or does not cover the key.
	ErrAuth = errors.New("access denied")
	// ErrUnsupported means that the server is too old for the request.
	ErrUnsupported = errors.New("server does not support the request")
	// ErrRejected means that the server refused the request for another reason.
	ErrRejected = errors.New("request rejected")
	// ErrInsufficientLease means that a grant had expired or left less than [Options.MinWorkBudget].
	ErrInsufficientLease = errors.New("insufficient lease")
	// ErrClosed means that the client is closed.
	ErrClosed = errors.New("client closed")
)

// ErrStale means that no node has confirmed the state of a watched key for 9 s. See [Client.WatchFresh].
var ErrStale = errors.New("watch is stale")

// Errors from [Client.Once] and [Client.OncePer].
var (
	// ErrUnrecorded means that the work ran, but its number may not be recorded, so it may run again.
	ErrUnrecorded = errors.New("the job ran but may not be recorded")
	// ErrNotRun means that the work did not start, but its number may be recorded, so it may never run. It needs
	// [OnceOptions.AtMostOnce].
	ErrNotRun = errors.New("the job did not run but may be recorded")
	// ErrClockAhead means that the checkpoint is in the future, because some host's clock or zone is wrong, or the
	// job's period or numbering has changed.
	ErrClockAhead = errors.New("the checkpoint is ahead of the clock")
	// ErrNoStateDir means that the server has nowhere to store checkpoints.
	ErrNoStateDir = fmt.Errorf("%w: checkpoints need a server with --state-dir", ErrRejected)
	// ErrTooManyCheckpoints means that the key is new, and the server is at its limit of checkpoints.
	ErrTooManyCheckpoints = fmt.Errorf("%w: forget unused checkpoints, or raise --max-checkpoints or the memory", ErrRejected)
)

// Reasons for the end of a ticket, as returned by [Ticket.Err].
var (
	// ErrReleased means that the caller released the ticket.
	ErrReleased = errors.New("lock released")
	// ErrLost matches every other reason, including [Client.Close].
	ErrLost = errors.New("lock lost")
	// ErrExpired means that no renewal was confirmed in time.
	ErrExpired = fmt.Errorf("%w: lease expired", ErrLost)
	// ErrNotHeld means that the server no longer has the hold, for example because an operator broke it.
	ErrNotHeld = fmt.Errorf("%w: not held at the server", ErrLost)
	// ErrMaxHold means that the ticket reached [Options.MaxHold].
	ErrMaxHold = fmt.Errorf("%w: maximum hold reached", ErrLost)
)

// An unrenewedError ends the work's context at the grace. It matches [ErrExpired], whose text is not yet true.
type unrenewedError struct{}

func (unrenewedError) Error() string { return "lock lost: no renewal was confirmed in time" }
func (unrenewedError) Unwrap() error { return ErrExpired }

// ServerError is an error response. It wraps the matching sentinel error.
type ServerError struct {
	// Code is the error code of the HTTP API, such as "locked".
	Code string
	// Detail is a message for people. Its text may change.
	Detail string
	// Blocker explains an [ErrLocked], if the server did.
	Blocker *Blocker
}

// Blocker describes the key that kept an acquire waiting.
type Blocker struct {
	Key              string
	Holders, Waiting int
	// Token, Label and Age describe the holder that blocks the queue, if there is one.
	Token uint64
	Label string
	Age   time.Duration
	// Reserved means that the key is free, but reserved for a waiting key set.
	Reserved bool
}

func (e *ServerError) Error() string { return e.Code + ": " + e.Detail }

// Unwrap returns the sentinel error for the code.
func (e *ServerError) Unwrap() error {
	switch e.Code {
	case "locked":
		return ErrLocked
	case "busy":
		return ErrBusy
	case "storage_failed":
		return ErrUnavailable
	case "unauthorized", "forbidden":
		return ErrAuth
	case "unsupported", "unknown_field":
		return ErrUnsupported
	case "no_state_dir":
		return ErrNoStateDir
	case "too_many_checkpoints":
		return ErrTooManyCheckpoints
	}
	return ErrRejected
}

// failure matches only kind, so that callers do not mistake the cause for the result.
func failure(kind, cause error) error { return fmt.Errorf("%w: %s", kind, cause.Error()) }

func invalid(format string, arguments ...any) error {
	return failure(ErrInvalid, fmt.Errorf(format, arguments...))
}
