package ticketing

import (
	"strings"
	"time"
)

const (
	week        = 7 * 24 * time.Hour
	firstMonday = 4 * 24 * 60 * 60 // 1970-01-05
)

// hostZone is the value that time.Local has unless the program assigns a zone of its choice to it.
var hostZone = time.Local

// isHostZone also recognizes "localtime", which is Debian's link to the host's zone.
func isHostZone(zone *time.Location) bool {
	return zone == hostZone && zone != time.UTC || strings.EqualFold(zone.String(), "localtime")
}

// A schedule numbers the periods of a job, as ON-5 and ON-6 of conformance/CHECKPOINTS.md specify.
type schedule struct {
	period time.Duration
	zone   *time.Location // may be nil for a period of up to an hour
}

// clock returns t in seconds: on the zone's wall clock for a period over an hour, and otherwise in UTC.
func (s schedule) clock(t time.Time) int64 {
	if s.period <= time.Hour {
		return t.Unix()
	}
	_, offset := t.In(s.zone).Zone()
	return t.Unix() + int64(offset)
}

// number returns the number of the period that a trigger at t belongs to.
func (s schedule) number(t time.Time) int64 {
	clock := s.clock(t.Add(min(s.period/10, time.Second)))
	length := int64(s.period / time.Second)
	elapsed := clock
	if s.period%week == 0 {
		elapsed -= firstMonday
	}
	return clock - (elapsed%length+length)%length
}

// ceiling returns the highest checkpoint that a correct clock can have set by t.
func (s schedule) ceiling(t time.Time) int64 { return s.clock(t) + int64(s.period/time.Second) + 60 }
