//go:build go1.25

package ticketing

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
)

func succeed(context.Context, *Ticket) error { return nil }

func (m *mock) forbidden(context.Context, *Ticket) error {
	m.Error("the work ran")
	return nil
}

func (m *mock) contains(err error, text string) {
	m.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		m.Fatalf("got error %v, want one with %q", err, text)
	}
}

// once starts number 5 of the job k, and grants its lock with token 7.
func (m *mock) once(ctx context.Context, options OnceOptions, work Leader) func() (OnceResult, error) {
	m.Helper()
	result := spawn(func() (OnceResult, error) { return m.client.Once(ctx, "k", 5, options, work) })
	m.expect("acquire").grant(7, 0)
	return result
}

func (m *mock) expectAdvance(number int) exchange {
	m.Helper()
	e := m.expect("advance")
	m.equal(e.body["number"], number)
	return e
}

func (e exchange) checkpoint(number, token any) {
	e.respond(200, `{"number": %v, "token": %v, "label": "other\u001b", "time": 1000}`, number, token)
}

// serveUntilRelease confirms renewals and then the release. It ignores advances.
func (m *mock) serveUntilRelease() {
	for e := range m.requests {
		switch e.operation {
		case "renew":
			e.grant(7, 0)
		case "release":
			e.respond(200, `{"released": true}`)
			return
		}
	}
}

func TestPeriodVectors(t *testing.T) {
	vectors, err := os.ReadFile("../../conformance/vectors/periods.txt")
	if err != nil {
		t.Fatal(err)
	}
	count := 0
	for line := range strings.Lines(string(vectors)) {
		if line == "\n" || line[0] == '#' {
			continue
		}
		var name, zoneName string
		var period, clock, number, ceiling int64
		_, scanErr := fmt.Sscan(line, &name, &period, &zoneName, &clock, &number, &ceiling)
		zone, zoneErr := time.LoadLocation(zoneName)
		if err := errors.Join(scanErr, zoneErr); err != nil {
			t.Fatal(line, err)
		}
		s, at := schedule{time.Duration(period) * second, zone}, time.UnixMilli(clock)
		count++
		if s.number(at) != number || s.ceiling(at) != ceiling {
			t.Errorf("%s: got %d and %d", name, s.number(at), s.ceiling(at))
		}
		s.zone = nil
		if s.period <= time.Hour && (s.number(at) != number || s.ceiling(at) != ceiling) {
			t.Errorf("%s without a zone: got %d and %d", name, s.number(at), s.ceiling(at))
		}
	}
	if count == 0 {
		t.Fatal("no vectors")
	}
}

func TestInvalidJobsSendNothing(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		refused := func(_ OnceResult, err error) { m.Helper(); m.is(err, ErrInvalid) }
		for _, number := range []uint64{0, 1 << 53} {
			refused(m.client.Once(m.Context(), "k", number, OnceOptions{}, succeed))
		}
		for _, options := range []OnceOptions{
			{Options: Options{Limit: 2}}, {Options: Options{Shared: true}}, {Zone: time.UTC}, {At: time.Now()},
		} {
			refused(m.client.Once(m.Context(), "k", 1, options, succeed))
		}
		for _, period := range []time.Duration{0, -second, 1500 * time.Millisecond} {
			refused(m.client.OncePer(m.Context(), "k", period, OnceOptions{}, succeed))
		}
		for _, at := range []time.Time{time.Now().Add(2 * time.Hour), time.Unix(-1, 0)} {
			refused(m.client.OncePer(m.Context(), "k", time.Hour, OnceOptions{At: at}, succeed))
		}
		refused(m.client.Once(m.Context(), "k", 1, OnceOptions{}, nil))
		m.expectSilence()
	})
}

func TestFiveLateHostsRunAnHourlyJobOnce(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		hour, stored, runs := time.Now().Unix(), any(0), 0
		host, _ := os.Hostname()
		for token, want := range []OnceStatus{Ran, AlreadyDone, AlreadyDone, AlreadyDone, AlreadyDone} {
			call := spawn(func() (OnceResult, error) {
				work := func(context.Context, *Ticket) error { runs++; return nil }
				return m.client.OncePer(m.Context(), "k", time.Hour, OnceOptions{}, work)
			})
			acquire := m.expect("acquire")
			m.equal(acquire.body["label"], fmt.Sprint(host, " pid ", os.Getpid()))
			acquire.grant(uint64(token+1), 0)
			m.expectAdvance(0).checkpoint(stored, 1)
			if want == Ran {
				e := m.expect("advance")
				m.equal(e.body, object{
					"key": "k", "token": 1, "request_id": acquire.body["request_id"], "number": hour, "time": hour,
				})
				stored = e.body["number"]
				e.checkpoint(stored, 1)
			}
			m.confirmRelease(true)
			result, err := call()
			m.equal([]any{result.Status, result.Number, err}, []any{want, hour, nil})
			m.equal(*result.Checkpoint, Checkpoint{uint64(hour), 1, "other\x1b", time.Unix(1000, 0)})
			time.Sleep(150 * second)
		}
		m.equal(runs, 1)
	})
}

func TestScheduledTimeNumbersALateTrigger(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		options := OnceOptions{At: time.Now().Add(-time.Hour), Zone: time.FixedZone("", 7200)}
		call := spawn(func() (OnceResult, error) {
			return m.client.OncePer(m.Context(), "k", 2*time.Hour, options, m.forbidden)
		})
		m.expect("acquire").respond(409, `{"code": "locked", "definite": true, "blocker": {"label": "other"}}`)
		result, err := call()
		m.equal([]any{result.Status, result.Blocker.Label, err}, []any{RunningElsewhere, "other", nil})
		m.equal(result.Number, time.Now().Unix())
	})
}

func TestCheckpointAheadOfTheClockIsAnError(t *testing.T) {
	for ahead, want := range map[int64]error{3660: nil, 3661: ErrClockAhead} {
		simulate(t, Config{}, func(m *mock) {
			call := spawn(func() (OnceResult, error) {
				return m.client.OncePer(m.Context(), "k", time.Hour, OnceOptions{}, m.forbidden)
			})
			m.expect("acquire").grant(7, 0)
			m.expectAdvance(0).checkpoint(time.Now().Unix()+ahead, 3)
			m.confirmRelease(true)
			_, err := call()
			m.is(err, want)
			if want != nil {
				m.contains(err, `"other\x1b"`)
				m.contains(err, "`ticketing checkpoints forget k`")
				m.contains(err, "period or numbering has changed")
			}
		})
	}
}

func TestFailedOrInterruptedWorkIsNotRecorded(t *testing.T) {
	for _, want := range [][]error{{ErrLocked}, {ErrUnrecorded, context.Canceled}, {ErrUnrecorded, ErrMaxHold}} {
		simulate(t, Config{}, func(m *mock) {
			ctx, cancel := context.WithCancel(m.Context())
			defer cancel()
			call := m.once(ctx, OnceOptions{Options: Options{MaxHold: second}}, func(ctx context.Context, _ *Ticket) error {
				if len(want) == 1 {
					return &ServerError{Code: "locked"}
				}
				if errors.Is(want[1], context.Canceled) {
					cancel()
				}
				<-ctx.Done()
				return nil
			})
			m.expectAdvance(0).checkpoint(4, 3)
			m.confirmRelease(true)
			result, err := call()
			m.equal(result.Status, "")
			for _, kind := range want {
				m.is(err, kind)
			}
		})
	}
}

func TestRecordSurvivesRetriesCancellationAndAFailedRelease(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		ctx, cancel := context.WithCancel(m.Context())
		call := m.once(ctx, OnceOptions{}, succeed)
		m.expectAdvance(0).checkpoint(0, 0)
		m.expectAdvance(5).respond(503, `{"code": "unavailable", "definite": false}`)
		cancel()
		m.expectAdvance(5).checkpoint(4, 3)
		m.expectAdvance(5).checkpoint(5, 7)
		m.confirmRelease(false)
		result, err := call()
		m.equal([]any{result.Status, err}, []any{Ran, nil})
	})
}

func TestUnansweredAdvanceIsUncertainAfterAMinute(t *testing.T) {
	for atMostOnce, want := range map[bool]error{false: ErrUnrecorded, true: ErrNotRun} {
		simulate(t, Config{}, func(m *mock) {
			ran := false
			call := m.once(m.Context(), OnceOptions{AtMostOnce: atMostOnce},
				func(context.Context, *Ticket) error { ran = true; return nil })
			m.expectAdvance(0).checkpoint(0, 0)
			m.serveUntilRelease()
			_, err := call()
			m.is(err, want)
			m.equal([]any{m.now(), ran}, []any{time.Minute, !atMostOnce})
		})
	}
}

func TestAtMostOnceStartsOnlyOnItsOwnValidRecord(t *testing.T) {
	for _, c := range []struct {
		respond func(*mock, exchange)
		status  OnceStatus
		err     error
	}{
		{func(_ *mock, e exchange) { e.checkpoint(5, 7) }, Ran, nil},
		{func(_ *mock, e exchange) { e.checkpoint(5, 3) }, AlreadyDone, nil},
		{func(m *mock, e exchange) { m.suspend(time.Minute); e.checkpoint(5, 7) }, "", ErrNotRun},
		{func(_ *mock, e exchange) { e.refuse(409, "not_held") }, "", ErrNotHeld},
		{func(m *mock, _ exchange) { m.expectAdvance(5).refuse(409, "not_held") }, "", ErrNotRun},
	} {
		simulate(t, Config{}, func(m *mock) {
			ran := false
			call := m.once(m.Context(), OnceOptions{AtMostOnce: true},
				func(context.Context, *Ticket) error { ran = true; return nil })
			m.expectAdvance(0).checkpoint(4, 3)
			c.respond(m, m.expectAdvance(5))
			m.confirmRelease(true)
			result, err := call()
			m.is(err, c.err)
			m.equal(errors.Is(err, ErrNotRun), errors.Is(c.err, ErrNotRun))
			m.equal([]any{result.Status, ran}, []any{c.status, c.status == Ran})
		})
	}
}

func TestRefusedReadRunsNothing(t *testing.T) {
	for _, c := range []struct {
		code, advice string
		err          error
	}{
		{"no_state_dir", "--state-dir", ErrNoStateDir},
		{"too_many_checkpoints", "--max-checkpoints", ErrTooManyCheckpoints},
		{"unsupported", "unsupported", ErrUnsupported},
		{"storage_failed", "storage_failed", ErrUnavailable},
	} {
		simulate(t, Config{}, func(m *mock) {
			call := m.once(m.Context(), OnceOptions{}, m.forbidden)
			m.expectAdvance(0).refuse(404, c.code)
			m.confirmRelease(true)
			_, err := call()
			m.is(err, c.err)
			m.contains(err, c.advice)
		})
	}
}
