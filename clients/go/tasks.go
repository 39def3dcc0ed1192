package ticketing

import (
	"context"
	"maps"
	"slices"
	"sync"
)

// A task is closed when it has finished.
type task chan struct{}

// A taskSet holds the running tasks of each key. The zero value is empty.
type taskSet struct {
	mutex sync.Mutex
	byKey map[string]map[task]bool
}

// add starts a task, which runs until the returned function is called.
func (s *taskSet) add(keys []string) (done func()) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.byKey == nil {
		s.byKey = map[string]map[task]bool{}
	}
	t := make(task)
	for _, key := range keys {
		if s.byKey[key] == nil {
			s.byKey[key] = map[task]bool{}
		}
		s.byKey[key][t] = true
	}
	return func() {
		s.mutex.Lock()
		defer s.mutex.Unlock()
		for _, key := range keys {
			if delete(s.byKey[key], t); len(s.byKey[key]) == 0 {
				delete(s.byKey, key)
			}
		}
		close(t)
	}
}

// running returns the tasks of the given keys, or of all keys if none is given.
func (s *taskSet) running(keys ...string) (tasks []task) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if len(keys) == 0 {
		keys = slices.Collect(maps.Keys(s.byKey))
	}
	for _, key := range keys {
		tasks = slices.AppendSeq(tasks, maps.Keys(s.byKey[key]))
	}
	return tasks
}

// await returns when the tasks have finished or ctx ends.
func await(ctx context.Context, tasks []task) {
	for _, t := range tasks {
		select {
		case <-t:
		case <-ctx.Done():
		}
	}
}
