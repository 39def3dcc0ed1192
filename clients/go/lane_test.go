//go:build go1.25

package ticketing

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

type pendingTicket = func() (*Ticket, error)

// queue starts acquires in order, each with its index as the label. A key with commas is a set.
func (m *mock) queue(ctx context.Context, keys ...string) (results []pendingTicket) {
	for i, key := range keys {
		options := Options{Wait: time.Minute, Label: fmt.Sprint(i)}
		results = append(results, spawn(func() (*Ticket, error) {
			return m.client.AcquireAll(ctx, strings.Split(key, ","), options)
		}))
		synctest.Wait()
	}
	return results
}

// expectBatch returns the operations of the next request, which must be a batch of count.
func (m *mock) expectBatch(operation string, count int) (batch []exchange) {
	m.Helper()
	for range count {
		e := m.expect(operation)
		m.equal([]any{e.route, e.index, len(e.results)}, []any{"batch", len(batch), count})
		batch = append(batch, e)
	}
	return batch
}

// batchOf returns a batch with acquires of keys, which accumulated behind another request.
func (m *mock) batchOf(ctx context.Context, keys ...string) ([]exchange, []pendingTicket) {
	m.Helper()
	m.queue(m.Context(), "first")
	first, results := m.expect("acquire"), m.queue(ctx, keys...)
	first.refuse(409, "locked")
	return m.expectBatch("acquire", len(keys)), results
}

// releaseTogether acquires keys, and returns a batch with their releases.
func (m *mock) releaseTogether(keys ...string) (_ []exchange, results []func() (any, error)) {
	m.Helper()
	batch, tickets := m.batchOf(m.Context(), append([]string{"lone"}, keys...)...)
	grantAll(batch)
	for _, result := range tickets {
		ticket, _ := result()
		results = append(results, spawn(func() (any, error) { return nil, ticket.Release(m.Context()) }))
		synctest.Wait()
	}
	m.confirmRelease(true)
	return m.expectBatch("release", len(keys)), results[1:]
}

func grantAll(batch []exchange) {
	for i, e := range batch {
		e.grant(uint64(i+1), 0)
	}
}

func (m *mock) expectNothingYet() {
	m.Helper()
	synctest.Wait()
	m.equal(len(m.requests), 0)
}

func errorOf[T any](result func() (T, error)) error { _, err := result(); return err }

func TestLoneRequestsGoImmediatelyAndOnlyAWaitNeedsABatch(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		for wait, route := range map[time.Duration]string{0: "acquire", time.Minute: "batch"} {
			result := m.acquire(Options{Wait: wait})
			e := m.expect("acquire")
			m.equal(e.route, route)
			e.grant(7, 0)
			ticket, _ := result()
			release := spawn(func() (any, error) { return nil, ticket.Release(m.Context()) })
			e = m.expect("release")
			e.respond(200, `{"released": true}`)
			m.equal([]any{e.route, errorOf(release), m.now()}, []any{"release", nil, "0s"})
		}
	})
}

func TestEachOperationOfABatchHasItsOwnResult(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		batch, results := m.batchOf(m.Context(), "granted", "forbidden", "queued", `"unfinished\`)
		m.equal(batch[3].body["key"], `"unfinished\`)
		time.Sleep(second)
		batch[0].grant(7, 0)
		batch[1].refuse(403, "forbidden")
		batch[2].respond(409, `{"code": "still_waiting", "definite": false, "position": "p"}`)
		batch[3].respond(503, `{"code": "unavailable", "definite": false}`)
		ticket, _ := results[0]()
		m.equal(ticket.Remaining(), "28.95s")
		m.is(errorOf(results[1]), ErrAuth)
		for range 2 {
			e := m.expect("acquire")
			got := []any{e.node, e.route, e.body["request_id"], e.body["position"]}
			if e.body["key"] == "queued" {
				m.equal(got, []any{"a", "acquire", batch[2].body["request_id"], "p"})
			} else {
				m.equal(got, []any{"b", "batch", batch[3].body["request_id"], nil})
			}
			e.grant(8, 0)
		}
		m.equal([]any{errorOf(results[2]), errorOf(results[3])}, []any{nil, nil})
	})
}

func TestLostBatchIsRepeatedInDoubt(t *testing.T) {
	for _, loss := range []response{
		{err: errWork}, {status: 502, content: "<html>"},
		{status: 503, content: `{"code": "unavailable", "definite": false}`},
		{status: 200, content: `{"results": [{"released": true}]}`}, {status: 200, content: `{"released": true}`},
	} {
		simulate(t, Config{}, func(m *mock) {
			batch, results := m.releaseTogether("j", "k")
			batch[0].response <- loss
			for range results {
				e := m.expect("release")
				m.equal(e.node, "b")
				e.respond(200, `{"released": false}`)
			}
			m.equal([]any{errorOf(results[0]), errorOf(results[1])}, []any{nil, nil})
		})
	}
}

func TestDefiniteErrorOfABatchAppliesToEveryOperation(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		batch, results := m.batchOf(m.Context(), "j", "k")
		batch[0].response <- response{status: 403, content: `{"code": "forbidden", "definite": true}`}
		m.is(errorOf(results[0]), ErrAuth)
		m.is(errorOf(results[1]), ErrAuth)
		m.expectSilence()
	})
}

func TestLateBatchCountsFromWhenItWasSent(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		late, results := m.batchOf(m.Context(), "j", "k")
		m.equal(m.expect("acquire").node, "b")
		grantAll(late)
		for _, result := range results {
			ticket, err := result()
			m.equal([]any{ticket.Remaining(), err}, []any{"26.95s", nil})
		}
	})
}

func TestDuplicatedResponseGrantsNoOtherAcquire(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		earlier, _ := m.batchOf(m.Context(), "j", "k")
		grantAll(earlier)
		batch, results := m.batchOf(m.Context(), "l", "m")
		for i := range batch {
			batch[i].body = earlier[i].body
		}
		grantAll(batch)
		for range results {
			m.expect("acquire").grant(9, 0)
		}
		for _, result := range results {
			ticket, _ := result()
			m.equal(ticket.Token(), 9)
		}
	})
}

func TestCancelledOperationIsWithdrawnOnlyIfItWasSent(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		m.queue(m.Context(), "first")
		first := m.expect("acquire")
		unsentCtx, cancelUnsent := context.WithCancel(m.Context())
		sentCtx, cancelSent := context.WithCancel(m.Context())
		unsent, sent, kept := m.queue(unsentCtx, "unsent"), m.queue(sentCtx, "sent"), m.queue(m.Context(), "kept")
		cancelUnsent()
		m.is(errorOf(unsent[0]), context.Canceled)
		m.expectNothingYet()
		first.refuse(409, "locked")
		batch := m.expectBatch("acquire", 2)
		cancelSent()
		m.is(errorOf(sent[0]), context.Canceled)
		withdrawal := m.expect("cancel")
		m.equal([]any{withdrawal.body["request_id"], m.now()}, []any{batch[0].body["request_id"], "0s"})
		withdrawal.respond(200, `{"cancelled": "hold"}`)
		grantAll(batch)
		m.is(errorOf(kept[0]), nil)
	})
}

func TestFrozenNodeDelaysOthersBrieflyAndKeepsCallOrder(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		m.queue(m.Context(), "k", "j,k", "j", "other", "k")
		frozen, other := m.expect("acquire"), m.expectBatch("acquire", 1)[0]
		m.equal([]any{other.body["key"], other.node, m.now()}, []any{"other", "b", stallTimeout})
		other.refuse(409, "locked")
		time.Sleep(2 * second)
		m.expectNothingYet()
		frozen.grant(7, 0)
		for i, e := range m.expectBatch("acquire", 3) {
			m.equal([]any{e.body["label"], e.body["wait"]}, []any{[]int{1, 2, 4}[i], 58})
		}
	})
}

func TestFailoverKeepsCallOrder(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		m.queue(m.Context(), "k")
		time.Sleep(second)
		m.queue(m.Context(), "k")
		frozen, batch := m.expect("acquire"), m.expectBatch("acquire", 2)
		m.equal([]any{batch[0].node, batch[0].body["request_id"], m.now()}, []any{"b", frozen.body["request_id"], "3s"})
	})
}

func TestOldNodeGetsSingleRequestsInDoubtForAMinute(t *testing.T) {
	for _, status := range []int{404, 405} {
		simulate(t, Config{}, func(m *mock) {
			batch, results := m.releaseTogether("j", "k")
			batch[0].response <- response{status: status, content: `{"code": "not_found", "definite": true}`}
			for _, e := range []exchange{m.expect("release"), m.expect("release")} {
				m.equal([]any{e.node, e.route}, []any{"a", "release"})
				e.respond(200, `{"released": false}`)
			}
			m.equal([]any{errorOf(results[0]), errorOf(results[1])}, []any{nil, nil})

			m.queue(m.Context(), "j", "k")
			for _, e := range []exchange{m.expect("acquire"), m.expect("acquire")} {
				m.equal([]any{e.route, m.now()}, []any{"acquire", "0s"})
				e.refuse(409, "locked")
			}
			time.Sleep(time.Minute)
			result := m.queue(m.Context(), "k")[0]
			probe := m.expectBatch("acquire", 1)[0]
			probe.response <- response{status: status}
			single := m.expect("acquire")
			m.equal([]any{single.route, single.body}, []any{"acquire", probe.body})
			single.refuse(403, "forbidden")
			m.expect("cancel").respond(200, `{"cancelled": "hold"}`)
			m.is(errorOf(result), ErrAuth)
		})
	}
}

func TestOutageUsesFewConnectionsAndLosesNoHold(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		const holds = 900
		frozen := map[string]bool{}
		serveUntil := func(end time.Duration) {
			for timeout := time.After(end - m.now()); ; {
				select {
				case e := <-m.requests:
					m.equal(e.size <= maxBodyBytes, true)
					if !frozen[e.node] {
						e.grant(7, 0)
					}
				case <-timeout:
					return
				}
			}
		}
		var results []pendingTicket
		for i := range holds {
			results = append(results, spawn(func() (*Ticket, error) {
				time.Sleep(time.Duration(i%30) * 100 * time.Millisecond)
				return m.client.Acquire(m.Context(), fmt.Sprintf("%0128d", i), Options{})
			}))
		}
		serveUntil(5 * second)
		frozen["a"], frozen["b"] = true, true
		serveUntil(15 * second)
		frozen["b"] = false
		serveUntil(34 * second)
		for _, result := range results {
			ticket, err := result()
			m.equal([]any{err, ticket.Err()}, []any{nil, nil})
		}
		m.equal(m.count(0) <= maxBatches, true)
	})
}

func TestFullLaneLetsASlowClusterRespond(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		var results []pendingTicket
		for i := range 30 {
			results = append(results, spawn(func() (*Ticket, error) {
				time.Sleep(time.Duration(i) * stallTimeout)
				return m.client.Acquire(m.Context(), fmt.Sprint(i), Options{Lease: 6 * second})
			}))
		}
		// A renewal times out after 1 s.
		latency := map[string]time.Duration{"renew": 1250 * time.Millisecond}
		var answering sync.Mutex
		for end := time.After(30 * second); end != nil; {
			select {
			case e := <-m.requests:
				time.AfterFunc(latency[e.operation], func() {
					answering.Lock()
					defer answering.Unlock()
					e.grant(7, 0)
				})
			case <-end:
				end = nil
			}
		}
		for _, result := range results {
			ticket, err := result()
			m.equal([]any{err, ticket.Err()}, []any{nil, nil})
		}
	})
}

func TestCommitsThatOutlastABatchLoseNoHold(t *testing.T) {
	for _, lease := range []time.Duration{10 * time.Second, 30 * time.Second} {
		simulate(t, Config{}, func(m *mock) {
			var results []pendingTicket
			for i := range 100 {
				results = append(results, spawn(func() (*Ticket, error) {
					time.Sleep(time.Duration(i) * 30 * time.Millisecond)
					return m.client.Acquire(m.Context(), fmt.Sprint(i), Options{Lease: lease})
				}))
			}
			m.commitSlowly(3 * time.Minute)
			for _, result := range results {
				ticket, err := result()
				m.equal([]any{lease, err, ticket.Err()}, []any{lease, nil, nil})
			}
			m.equal(m.count(0) <= maxBatches, true)
		})
	}
}

func TestSlowCommitsThatFillTheLaneLoseNoShortHold(t *testing.T) {
	// Each renewal is due just after the previous one has stalled, and so takes a batch of its own.
	for _, holds := range []int{7, 16, 30} {
		simulate(t, Config{}, func(m *mock) {
			var results []pendingTicket
			for i := range holds {
				results = append(results, spawn(func() (*Ticket, error) {
					time.Sleep(time.Duration(i) * 110 * time.Millisecond)
					return m.client.Acquire(m.Context(), fmt.Sprint(i), Options{Lease: 6 * second})
				}))
			}
			m.commitSlowly(patientPeriod + 15*second)
			for _, result := range results {
				ticket, err := result()
				m.equal([]any{holds, err, ticket.Err()}, []any{holds, nil, nil})
			}
		})
	}
}

// commitSlowly answers requests for a time. A renewal takes 1.9 s, for which only a patient batch waits.
func (m *mock) commitSlowly(duration time.Duration) {
	var answering sync.Mutex
	slowFrom := never
	for end := time.After(duration); ; {
		select {
		case e := <-m.requests:
			m.equal(e.isPatient && (m.now() < slowFrom || e.operation == "acquire"), false)
			if e.operation == "renew" {
				slowFrom = min(slowFrom, m.now()+900*time.Millisecond)
			}
			latency, answer := time.Duration(0), func() { e.grant(7, 0) }
			if e.route == "renew" || e.isPatient {
				latency = 1900 * time.Millisecond
			} else if e.operation == "renew" {
				latency = 900 * time.Millisecond
				answer = func() { e.respond(503, `{"code": "unavailable", "definite": false}`) }
			}
			time.AfterFunc(latency, func() {
				answering.Lock()
				defer answering.Unlock()
				answer()
			})
		case <-end:
			return
		}
	}
}
