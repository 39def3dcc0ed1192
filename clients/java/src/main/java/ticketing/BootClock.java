package ticketing;

import java.util.concurrent.atomic.AtomicReference;
import java.util.function.LongSupplier;

/**
 * Monotonic milliseconds, including the time for which the host was suspended. On macOS, OpenJDK's nanoTime
 * reads mach_absolute_time and never goes back, unlike CLOCK_MONOTONIC there.
 */
final class BootClock implements LongSupplier {
    /** How far the other clocks were ahead of the monotonic one at the last jump, and the time suspended. */
    private record Offsets(long wall, long uptime, long suspended) {
        boolean hasJumpedTo(long wallOffset) {
            return Math.abs(wallOffset - wall) > 100;
        }
    }

    private final LongSupplier monotonic;
    private final LongSupplier wall;
    private final LongSupplier uptime;
    private final AtomicReference<Offsets> offsets;

    BootClock() {
        this(() -> System.nanoTime() / 1_000_000, System::currentTimeMillis, Uptime::read);
    }

    BootClock(LongSupplier monotonic, LongSupplier wall, LongSupplier uptime) {
        this.monotonic = monotonic;
        this.wall = wall;
        this.uptime = uptime;
        offsets = new AtomicReference<>(new Offsets(offsetOf(wall), offsetOf(uptime), 0));
    }

    @Override
    public long getAsLong() {
        long now = monotonic.getAsLong();
        Offsets known = offsets.get();
        if (known.hasJumpedTo(wall.getAsLong() - now)) {
            known = offsets.updateAndGet(this::measure);
        }
        return now + known.suspended();
    }

    /** The wall clock jumps when it is set and when the host resumes. The uptime jumps only on resuming. */
    private Offsets measure(Offsets known) {
        long wallOffset = offsetOf(wall);
        if (!known.hasJumpedTo(wallOffset)) {
            return known;
        }
        long uptimeOffset = offsetOf(uptime);
        long suspension = Math.max(uptimeOffset - known.uptime(), 0);
        return new Offsets(wallOffset, uptimeOffset, known.suspended() + suspension);
    }

    private long offsetOf(LongSupplier clock) {
        return clock.getAsLong() - monotonic.getAsLong();
    }
}
