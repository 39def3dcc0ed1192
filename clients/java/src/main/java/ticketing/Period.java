package ticketing;

import static ticketing.LockOptions.check;

import java.time.Duration;
import java.time.Instant;
import java.time.ZoneId;

/** Numbers the periods of a job, as ON-5 and ON-6 of conformance/CHECKPOINTS.md specify. */
record Period(long seconds, ZoneId zone) {
    private static final long HOUR = 3600;
    private static final long WEEK = 7 * 86_400;
    private static final long FIRST_MONDAY = 4 * 86_400;

    static Period of(Duration length, ZoneId zone) {
        check(length.getNano() == 0 && length.getSeconds() >= 1 && length.getSeconds() <= Once.MAX_NUMBER,
                "the period must be a whole number of seconds from 1 to 2^53 - 1, not " + length);
        check(length.getSeconds() <= HOUR || zone != null, "a period of over an hour needs a time zone: pass "
                + "OnceOptions.zone, the same on every host. An existing job keeps its numbers only with the "
                + "zone that its hosts have used. For a new job, use the scheduler's zone for a cron "
                + "trigger, and UTC for an interval");
        return new Period(length.getSeconds(), zone);
    }

    /** Returns the number of the period. A trigger that fires slightly early belongs to the coming one. */
    long numberAt(Instant time) {
        check(Math.abs(time.getEpochSecond()) <= Once.MAX_NUMBER, "the time " + time + " is out of range");
        long local = local(time.plusMillis(Math.min(seconds, 10) * 100));
        long origin = seconds % WEEK == 0 ? FIRST_MONDAY : 0;
        return local - Math.floorMod(local - origin, seconds);
    }

    /** Returns the highest checkpoint that a host with a correct clock can have recorded. */
    long highestAt(Instant time) {
        return local(time) + seconds + 60;
    }

    private long local(Instant time) {
        int offset = seconds > HOUR ? zone.getRules().getOffset(time).getTotalSeconds() : 0;
        return time.getEpochSecond() + offset;
    }
}
