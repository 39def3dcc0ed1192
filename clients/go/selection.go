package ticketing

import (
	"slices"
	"time"
)

// A selection collects the attempts of the next batch.
type selection struct {
	attempts []*attempt
	room     int // the most attempts
	size     int // including that of an attempt that did not fit
}

// take moves attempts from the front of a queue until the batch has no more room, and returns the rest. It drops
// finished attempts and the hopeless ones of a backlog, and leaves acquires that would overtake an earlier one.
func (s *selection) take(queue []*attempt, l *lane, now time.Duration) []*attempt {
	var skipped []*attempt
	skippedKeys := keyCounts{}
	seen := 0
	for ; seen < len(queue) && len(s.attempts) < s.room; seen++ {
		a := queue[seen]
		isInBacklog := len(queue)-seen > maxOperations
		if a.isDone || isInBacklog && l.isHopeless(a, now) {
			continue
		}
		if l.blocked.hasAny(a.keys) || skippedKeys.hasAny(a.keys) {
			skipped = append(skipped, a)
			skippedKeys.add(a.keys, 1)
			continue
		}
		s.size += a.fields.size()
		if s.size > maxBodyBytes && len(s.attempts) > 0 {
			break
		}
		s.attempts = append(s.attempts, a)
	}
	removed := seen - len(skipped)
	clear(queue[:removed])
	copy(queue[removed:], skipped)
	return queue[removed:]
}

// keyCounts is a multiset of keys.
type keyCounts map[string]int

func (c keyCounts) add(keys []string, step int) {
	for _, key := range keys {
		count := c[key] + step
		if count == 0 {
			delete(c, key)
		} else {
			c[key] = count
		}
	}
}

func (c keyCounts) hasAny(keys []string) bool {
	return slices.ContainsFunc(keys, func(key string) bool { return c[key] > 0 })
}
