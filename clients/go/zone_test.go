//go:build go1.25 && unix

package ticketing

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"testing"
	"time"
)

// Go reads TZ once, so each case runs in its own process.
func TestLocalZoneThatGoCannotLoadIsInvalid(t *testing.T) {
	if want, isChild := os.LookupEnv("ZONE_IS"); isChild {
		checkLocalZone(t, want)
		return
	}
	for want, zones := range map[string][]string{
		"valid":   {"", "utc", "UTC0", ":Etc/UTC", "Asia/Tokyo", ":Asia/Tokyo", ":/etc/localtime", "CET", "EST", "Etc/GMT+1"},
		"invalid": {"Asia/Tokio", "JST-9", "GMT+8", "+09:00", "CET-1CEST,M3.5.0,M10.5.0/3", "/missing", "BST", "IST", "PST"},
		"late":    {"UTC", "Europe/Berlin"},
	} {
		for _, zone := range zones {
			child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
			child.Env = append(os.Environ(), "TZ="+zone, "ZONE_IS="+want, "GORACE=atexit_sleep_ms=0")
			if output, err := child.CombinedOutput(); err != nil {
				t.Errorf("TZ=%s: %v\n%s", zone, err, output)
			}
		}
	}
}

func TestLocalZoneWithAnUnknownNameIsInvalid(t *testing.T) {
	original := startupZone
	t.Cleanup(func() { startupZone = original })
	t.Setenv("TZ", "Asia/Tokio")
	for name, want := range map[string]error{"UTC": ErrInvalid, "Local": ErrInvalid, "renamed": ErrInvalid, "Asia/Tokio": nil} {
		startupZone = time.FixedZone(name, 0)
		if err := checkZone(startupZone); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", name, err, want)
		}
	}
}

func checkLocalZone(t *testing.T, want string) {
	if want == "late" {
		t.Log("loaded", time.Local.String())
		t.Setenv("TZ", "Asia/Tokyo")
	}
	simulate(t, Config{}, func(m *mock) {
		ctx, cancel := context.WithCancel(m.Context())
		cancel()
		isRefused := func(period time.Duration, zone *time.Location) bool {
			_, err := m.client.OncePer(ctx, "k", period, OnceOptions{Zone: zone}, m.forbidden)
			return errors.Is(err, ErrInvalid)
		}
		m.equal(isRefused(week, nil), want != "valid")
		m.equal(isRefused(week, time.Local), want != "valid")
		m.equal(isRefused(time.Hour, nil), false)
		m.equal(isRefused(week, time.UTC), false)
		m.equal(isRefused(week, time.FixedZone("UTC", 3600)), false)
	})
}
