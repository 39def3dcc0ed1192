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
	byKey map[string][]task
}

// add starts a task, which runs until it is removed.
func (s *taskSet) add(keys []string) task {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.byKey == nil {
		s.byKey = map[string][]task{}
	}
	t := make(task)
	for _, key := range keys {
		s.byKey[key] = append(s.byKey[key], t)
	}
	return t
}

func (s *taskSet) remove(keys []string, t task) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for _, key := range keys {
		rest := slices.DeleteFunc(s.byKey[key], func(other task) bool { return other == t })
		if len(rest) > 0 {
			s.byKey[key] = rest
		} else {
			delete(s.byKey, key)
		}
	}
	close(t)
}

// running returns the tasks of the given keys, or of all keys if none is given.
func (s *taskSet) running(keys ...string) (tasks []task) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if len(keys) == 0 {
		keys = slices.Collect(maps.Keys(s.byKey))
	}
	for _, key := range keys {
		tasks = append(tasks, s.byKey[key]...)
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
