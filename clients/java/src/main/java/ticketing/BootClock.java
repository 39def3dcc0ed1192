package ticketing;

import java.io.FileInputStream;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.function.LongSupplier;

/**
 * Monotonic milliseconds, including the time for which the host was suspended. On macOS, OpenJDK's nanoTime
 * reads mach_absolute_time and never goes back, unlike CLOCK_MONOTONIC there.
 */
final class BootClock implements LongSupplier {
    private final LongSupplier monotonic;
    private final LongSupplier wall;
    private final LongSupplier uptime;
    private volatile long wallOffset;
    private long uptimeOffset;
    private volatile long suspended;

    BootClock() {
        this(() -> System.nanoTime() / 1_000_000, System::currentTimeMillis, BootClock::uptime);
    }

    BootClock(LongSupplier monotonic, LongSupplier wall, LongSupplier uptime) {
        this.monotonic = monotonic;
        this.wall = wall;
        this.uptime = uptime;
        wallOffset = offsetOf(wall);
        uptimeOffset = offsetOf(uptime);
    }

    @Override
    public long getAsLong() {
        long now = monotonic.getAsLong();
        if (hasJumped(wall.getAsLong() - now)) {
            handleJump();
        }
        return now + suspended;
    }

    /** The wall clock jumps when it is set and when the host resumes. The uptime jumps only on resuming. */
    private synchronized void handleJump() {
        long offset = offsetOf(wall);
        if (hasJumped(offset)) {
            long previous = uptimeOffset;
            uptimeOffset = offsetOf(uptime);
            suspended += Math.max(uptimeOffset - previous, 0);
            wallOffset = offset; // Last, so that no thread skips the lock and misses the suspension.
        }
    }

    private boolean hasJumped(long offset) {
        return Math.abs(offset - wallOffset) > 100;
    }

    private long offsetOf(LongSupplier clock) {
        return clock.getAsLong() - monotonic.getAsLong();
    }

    /** Without /proc, every forward jump of the wall clock counts as a suspension. */
    private static long uptime() {
        try (var input = new FileInputStream("/proc/uptime")) {
            String text = new String(input.readAllBytes(), StandardCharsets.US_ASCII);
            return (long) (Double.parseDouble(text.split(" ")[0]) * 1000);
        } catch (IOException e) {
            return System.currentTimeMillis();
        }
    }
}
