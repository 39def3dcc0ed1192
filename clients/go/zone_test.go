//go:build go1.25

package ticketing

import (
	"testing"
	"time"
)

func TestOnlyAPeriodOfOverAnHourNeedsAZone(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		for _, period := range []time.Duration{time.Hour + time.Second, 24 * time.Hour, week} {
			_, err := m.client.OncePer(m.Context(), "k", period, OnceOptions{}, m.forbidden)
			m.is(err, ErrInvalid)
			m.contains(err, "needs a time zone: pass OnceOptions.Zone, the same on every host")
		}
		m.expectSilence()
		for period, zone := range map[time.Duration]*time.Location{time.Second: nil, time.Hour: nil, week: time.UTC} {
			result := spawn(func() (OnceResult, error) {
				return m.client.OncePer(m.Context(), "k", period, OnceOptions{Zone: zone}, m.forbidden)
			})
			m.expect("acquire").refuse(409, "locked")
			_, err := result()
			m.is(err, nil)
		}
	})
}

func TestZoneOfThisHostIsRefused(t *testing.T) {
	simulate(t, Config{}, func(m *mock) {
		for _, zone := range []*time.Location{time.Local, time.Now().Location(), time.FixedZone("localtime", 0)} {
			_, err := m.client.OncePer(m.Context(), "k", week, OnceOptions{Zone: zone}, m.forbidden)
			m.is(err, ErrInvalid)
			m.contains(err, "name the zone")
		}
		m.expectSilence()
	})
}

// Release 0.2.0 recorded these numbers without a Zone, on a host with the zone in TZ.
func TestZoneOfTheHostsKeepsTheirCheckpoints(t *testing.T) {
	for _, test := range []struct {
		zone    string
		at      int64
		numbers [3]uint64
	}{
		{"Europe/Berlin", 1751409000, [3]uint64{1751414400, 1751414400, 1751241600}},
		{"Europe/Berlin", 1767223800, [3]uint64{1767225600, 1767225600, 1766966400}},
		{"America/Los_Angeles", 1751409000, [3]uint64{1751378400, 1751328000, 1751241600}},
		{"America/Los_Angeles", 1767223800, [3]uint64{1767189600, 1767139200, 1766966400}},
	} {
		simulate(t, Config{}, func(m *mock) {
			zone, err := time.LoadLocation(test.zone)
			m.is(err, nil)
			time.Sleep(time.Until(time.Unix(test.at, 0)))
			for i, period := range []time.Duration{2 * time.Hour, 24 * time.Hour, week} {
				result := spawn(func() (OnceResult, error) {
					return m.client.OncePer(m.Context(), "k", period, OnceOptions{Zone: zone}, m.forbidden)
				})
				m.expect("acquire").grant(7, 0)
				m.expectAdvance(0).checkpoint(test.numbers[i], 3)
				m.serveUntilRelease()
				job, err := result()
				m.is(err, nil)
				m.equal(job.Status, AlreadyDone)
				m.equal(job.Number, test.numbers[i])
			}
		})
	}
}
