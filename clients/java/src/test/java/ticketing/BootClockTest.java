package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.concurrent.atomic.AtomicLong;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledOnOs;
import org.junit.jupiter.api.condition.OS;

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
    @EnabledOnOs(OS.LINUX)
    @Timeout(value = 60, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
    void uptimeThatIsKeptOpenAdvances() {
        var last = new AtomicLong(Uptime.read());
        Uptime.keepOpenDuring(() -> {
            long first = Uptime.read();
            assertTrue(first >= last.get());
            do {
                last.set(Uptime.read());
            } while (last.get() == first);
        });
        assertTrue(Uptime.read() >= last.get());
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
