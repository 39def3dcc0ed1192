package ticketing

import (
	"os"
	"regexp"
	"strings"
	"time"
)

const systemZoneFile = "/etc/localtime"

var (
	// startupZone differs from time.Local once the program has assigned its own.
	startupZone = time.Local
	utcName     = regexp.MustCompile(`(?i)^(.*/)?(UTC|UCT|GMT|Greenwich|Universal|Zulu)([+-]?0+(:00)?)?$`)
)

// checkZone fails if zone is the local one, and is not what the environment asks for. Go silently uses UTC for a
// zone that it cannot load, and reads TZ only once.
func checkZone(zone *time.Location) error {
	if zone != startupZone || zone == time.UTC {
		return nil
	}
	name, isSet := os.LookupEnv("TZ")
	name = strings.TrimPrefix(name, ":")
	isFallback, isSystems := localZoneOrigin(zone)
	// A zone that was loaded from TZ has that name.
	if !isFallback && zone.String() == name {
		return nil
	}
	if !isSet || name == systemZoneFile {
		if isSystems {
			return nil
		}
		// A system without the link, such as an empty container, runs on UTC.
		name, _ = os.Readlink(systemZoneFile)
	}
	wanted, err := time.LoadLocation(utcName.ReplaceAllString(name, "UTC"))
	now := time.Now()
	if err == nil && offset(now, wanted) == offset(now, zone) {
		return nil
	}
	return invalid("the local time zone %q is not in effect; start the process with an IANA name such as Europe/Berlin "+
		"in TZ, and install tzdata or import time/tzdata, or set OnceOptions.Zone", name)
}

func offset(t time.Time, zone *time.Location) int64 {
	_, seconds := t.In(zone).Zone()
	return int64(seconds)
}
