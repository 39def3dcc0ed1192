package ticketing;

import java.time.Duration;
import java.time.Instant;
import java.time.InstantSource;
import java.time.ZoneId;
import java.util.Objects;

/** The options of {@link Client#once} and {@link Client#oncePer}. Each method returns a modified copy. */
public final class OnceOptions {
    private static final Duration MAX_EXPECT_NEXT = Duration.ofDays(50 * 366);

    final LockOptions lock;
    final boolean isAtMostOnce;
    /** Null unless it is set, like {@link #scheduled} and {@link #expectNext}. */
    final ZoneId zone;
    final Instant scheduled;
    final Duration expectNext;
    final InstantSource clock;

    /** Creates the options for a job that does not wait for the lock, and stays due until it succeeds. */
    public OnceOptions() {
        this(new LockOptions());
    }

    /** Uses the options of an exclusive lock. */
    public OnceOptions(LockOptions lock) {
        this(lock, false, null, null, null, InstantSource.system());
        LockOptions.check(lock.limit <= 1 && !lock.shared,
                "a job that runs once needs an exclusive lock; remove the limit or shared option");
    }

    OnceOptions(LockOptions lock, boolean isAtMostOnce, ZoneId zone, Instant scheduled, Duration expectNext,
            InstantSource clock) {
        this.lock = lock;
        this.isAtMostOnce = isAtMostOnce;
        this.zone = zone;
        this.scheduled = scheduled;
        this.expectNext = expectNext;
        this.clock = clock;
    }

    /** Records the number before the work starts, so that a failed run is not repeated. */
    public OnceOptions atMostOnce() {
        return new OnceOptions(lock, true, zone, scheduled, expectNext, clock);
    }

    /**
     * Sets the zone that a period of over an hour needs, which must be the same on every host. Use the
     * scheduler's zone for a cron trigger, and UTC for an interval.
     */
    public OnceOptions zone(ZoneId value) {
        Objects.requireNonNull(value, "zone");
        return new OnceOptions(lock, isAtMostOnce, value, scheduled, expectNext, clock);
    }

    /** Selects the period by the scheduled time, for a trigger that may be late enough to reach the next. */
    public OnceOptions at(Instant value) {
        Objects.requireNonNull(value, "time");
        return new OnceOptions(lock, isAtMostOnce, zone, value, expectNext, clock);
    }

    /**
     * Sets how long after this run the next success is due. The server then reports the job as overdue. If
     * it stores no due times, the call throws {@link TicketingException.Unsupported} before the work starts.
     *
     * @param value a whole number of seconds, from 1 s to 50 years
     */
    public OnceOptions expectNext(Duration value) {
        boolean isInRange = value.getSeconds() >= 1 && value.compareTo(MAX_EXPECT_NEXT) <= 0;
        LockOptions.check(isInRange && value.getNano() == 0,
                "expectNext must be a whole number of seconds from 1 s to 50 years, not " + value);
        return new OnceOptions(lock, isAtMostOnce, zone, scheduled, value, clock);
    }
}
