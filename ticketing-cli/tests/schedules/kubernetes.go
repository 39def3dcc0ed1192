// Runs the cron library of Kubernetes, with the interface of cron.c.
package main

import (
	"bufio"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/robfig/cron/v3"
)

func timeOf(variable string) time.Time {
	seconds, err := strconv.ParseInt(os.Getenv(variable), 10, 64)
	if err != nil {
		panic(err)
	}
	return time.Unix(seconds, 0)
}

// next returns the first trigger after a time. In the repeated hour of Pacific/Chatham, the library can return a past one.
func next(schedule cron.Schedule, after time.Time) time.Time {
	for now := after; ; now = now.Add(time.Minute) {
		if at := schedule.Next(now); at.IsZero() || at.After(now) {
			return at
		}
	}
}

func main() {
	until := timeOf("UNTIL")
	out := bufio.NewWriter(os.Stdout)
	defer out.Flush()
	lines := bufio.NewScanner(os.Stdin)
	for index := 0; lines.Scan(); index++ {
		// The CronJob controller passes `timeZone` in this way.
		schedule, err := cron.ParseStandard("TZ=" + os.Getenv("TZ") + " " + lines.Text())
		if err != nil {
			continue
		}
		for at := schedule.Next(timeOf("FROM")); !at.IsZero() && at.Before(until); at = next(schedule, at) {
			// When a gap skips a midnight or the start of an hour, the library can fire at a time that it does not
			// match.
			if schedule.Next(at.Add(-time.Second)).Equal(at) {
				fmt.Fprintln(out, index, at.Unix())
			} else {
				fmt.Fprintln(out, index, at.Unix(), "stray")
			}
		}
	}
}
