package ticketing;

import java.io.FileInputStream;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.function.LongSupplier;

/** Monotonic milliseconds, including the time for which the host was suspended. */
final class BootClock implements LongSupplier {
    private final long origin = System.nanoTime();
    private final long uptimeAtOrigin = uptime();
    private long wallOffset = System.currentTimeMillis();
    private long suspended;

    @Override
    public synchronized long getAsLong() {
        long monotonic = (System.nanoTime() - origin) / 1_000_000;
        long offset = System.currentTimeMillis() - monotonic;
        // The wall clock jumps when it is set and when the host resumes. The uptime jumps only on resuming.
        if (Math.abs(offset - wallOffset) > 100) {
            wallOffset = offset;
            suspended = Math.max(suspended, uptime() - uptimeAtOrigin - monotonic);
        }
        return monotonic + suspended;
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
