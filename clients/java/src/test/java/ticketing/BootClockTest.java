package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.concurrent.atomic.AtomicLong;
import org.junit.jupiter.api.Test;

class BootClockTest {
    private final AtomicLong wall = new AtomicLong();
    private final AtomicLong uptime = new AtomicLong();

    @Test
    void suspensionCountsButSettingTheClockDoesNot() {
        var clock = new BootClock(() -> 0, wall::get, uptime::get);
        wall.addAndGet(3_600_000);
        assertEquals(0, clock.getAsLong());
        wall.addAndGet(60_000);
        uptime.addAndGet(60_000);
        assertEquals(60_000, clock.getAsLong());
    }

    @Test
    void withoutAnUptimeABackwardStepHidesNoLaterSuspension() {
        var clock = new BootClock(() -> 0, wall::get, wall::get);
        wall.addAndGet(-3_600_000);
        assertEquals(0, clock.getAsLong());
        wall.addAndGet(60_000);
        assertEquals(60_000, clock.getAsLong());
    }
}
