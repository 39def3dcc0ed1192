package ticketing;

import java.time.Instant;
import java.time.InstantSource;
import java.time.ZoneId;
import java.util.Objects;

/** The options of {@link Client#once} and {@link Client#oncePer}. Each method returns a modified copy. */
public final class OnceOptions {
    final LockOptions lock;
    final boolean isAtMostOnce;
    /** Null selects the default, like {@link #scheduled}. */
    final ZoneId zone;
    final Instant scheduled;
    final InstantSource clock;

    /** Creates the options for a job that does not wait for the lock, and stays due until it succeeds. */
    public OnceOptions() {
        this(new LockOptions());
    }

    /** Uses the options of an exclusive lock. Without a label, the holder is labelled {@code host:pid}. */
    public OnceOptions(LockOptions lock) {
        this(lock, false, null, null, InstantSource.system());
        LockOptions.check(lock.limit <= 1 && !lock.shared,
                "a job that runs once needs an exclusive lock; remove the limit or shared option");
    }

    OnceOptions(LockOptions lock, boolean isAtMostOnce, ZoneId zone, Instant scheduled, InstantSource clock) {
        this.lock = lock;
        this.isAtMostOnce = isAtMostOnce;
        this.zone = zone;
        this.scheduled = scheduled;
        this.clock = clock;
    }

    /** Records the number before the work starts, so that a failed run is not repeated. */
    public OnceOptions atMostOnce() {
        return new OnceOptions(lock, true, zone, scheduled, clock);
    }

    /** Sets the scheduler's zone, which periods of over an hour follow. The default is the JVM's. */
    public OnceOptions zone(ZoneId value) {
        return new OnceOptions(lock, isAtMostOnce, Objects.requireNonNull(value, "zone"), scheduled, clock);
    }

    /** Selects the period by the scheduled time, for a trigger that may be late enough to reach the next. */
    public OnceOptions at(Instant value) {
        return new OnceOptions(lock, isAtMostOnce, zone, Objects.requireNonNull(value, "time"), clock);
    }
}
