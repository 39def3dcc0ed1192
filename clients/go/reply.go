package ticketing

import (
	"encoding/json"
	"regexp"
	"slices"
	"time"
)

// timerMargin leaves time for the loss timer to fire before the server can grant the key again.
const timerMargin = 50 * time.Millisecond

// wrongService is the code of the reply that the client substitutes for one from the wrong service.
const wrongService = "wrong_service"

// requestIDAdvice matches advice that the client itself follows.
var requestIDAdvice = regexp.MustCompile(`; [a-z ]+ a new request_id$`)

// A reply has the fields of every response of the HTTP API. Pointers mark the required ones.
type reply struct {
	sent time.Duration // when the attempt that got this reply was sent
	node *node

	// A tag spares the frequent fields a second, case-insensitive lookup.
	Token     *uint64  `json:"token"`
	Slot      int      `json:"slot"`
	RequestID string   `json:"request_id"`
	Waited    *float64 `json:"waited"`
	ValidFor  *float64 `json:"valid_for"`
	Released  *bool    `json:"released"`
	Cancelled string

	Number *uint64
	Label  string
	Time   int64
	Due    *uint64

	Version string
	Holders []struct {
		Holder
		Age float64
	}
	HolderCount int `json:"holder_count"`
	Waiting     int
	Needs       []string

	Code, Detail, Position string
	Status                 int
	Definite               *bool
	Blocker                *struct {
		Blocker
		Age float64
	}
}

// decode returns a reply for each of count attempts, or nil if content is not the API's.
func decode(content []byte, count int, hasResults bool) []reply {
	if hasResults {
		response := struct{ Results []reply }{make([]reply, 0, count)}
		if json.Unmarshal(content, &response) != nil || len(response.Results) != count {
			return nil
		}
		return response.Results
	}
	var whole reply
	if json.Unmarshal(content, &whole) != nil {
		return nil
	}
	return slices.Repeat([]reply{whole}, count)
}

func (r *reply) hasValidity() bool { return r.Waited != nil && r.ValidFor != nil }
func (r *reply) isCancel() bool    { return r.Cancelled != "" }
func (r *reply) isRelease() bool   { return r.Released != nil }
func (r *reply) isState() bool     { return r.Version != "" && r.Holders != nil }

func (r *reply) isError() bool    { return r.Code != "" && r.Definite != nil }
func (r *reply) isDefinite() bool { return r.Definite != nil && *r.Definite }

func isUnfinished(r reply) bool { return r.Code != "" && !r.isDefinite() }

func (r *reply) validUntil() time.Duration {
	return r.sent + duration(*r.Waited+*r.ValidFor) - timerMargin
}

func (r *reply) err() error {
	if r.Code == wrongService {
		return invalid("%s", r.Detail)
	}
	err := &ServerError{Code: r.Code, Detail: requestIDAdvice.ReplaceAllString(r.Detail, "")}
	if r.Blocker != nil {
		err.Blocker = &r.Blocker.Blocker
		err.Blocker.Age = duration(r.Blocker.Age)
	}
	return err
}

func duration(seconds float64) time.Duration { return time.Duration(seconds * float64(time.Second)) }

// seconds rounds up, and returns 0 for a negative duration.
func seconds(d time.Duration) int { return int((max(d, 0) + time.Second - 1) / time.Second) }

func roundUp(d time.Duration) time.Duration { return time.Duration(seconds(d)) * time.Second }
