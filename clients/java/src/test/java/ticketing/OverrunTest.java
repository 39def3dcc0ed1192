package ticketing;

import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import java.util.logging.Logger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Work that swallows its interruption. The lists have the time of each event. */
class OverrunTest extends Fixture {
    private final Logger logger = Logger.getLogger("ticketing");
    private final List<Long> warnings = new CopyOnWriteArrayList<>();
    private final List<Long> interruptions = new CopyOnWriteArrayList<>();

    @BeforeEach
    void captureWarnings() {
        logger.setFilter(entry -> {
            if (entry.getMessage().matches(".*stubborn.* is still running.*every second")) {
                warnings.add(clock.get());
            }
            return false;
        });
    }

    @AfterEach
    void restoreLogger() {
        logger.setFilter(null);
    }

    /** Starts work that ends at its third interruption. The result is whether the call leaves one pending. */
    private Future<Boolean> startWork(LockOptions options) throws Exception {
        var working = new CompletableFuture<Ticket>();
        var pending = call(() -> {
            assertThrows(TicketingException.Lost.class, () -> client.runWithLock("stubborn", options, t -> {
                working.complete(t);
                while (interruptions.size() < 3) {
                    assertThrows(InterruptedException.class, () -> Thread.sleep(Long.MAX_VALUE));
                    interruptions.add(clock.get());
                }
            }));
            return Thread.interrupted();
        });
        server.expect("acquire").grant("7", 30);
        working.get();
        return pending;
    }

    private void expectEscalation(Future<Boolean> pending, long goneAt, long warnAt) throws Exception {
        while (!pending.isDone()) {
            clock.addAndGet(50);
            Thread.sleep(10);
        }
        assertFalse(pending.get());
        await(() -> !warnings.isEmpty());
        assertEquals(1, warnings.size());
        assertTrue(warnings.get(0) >= warnAt, warnings::toString);
        assertTrue(interruptions.get(1) >= goneAt + 10_000, interruptions::toString);
    }

    @Test
    void workThatOutlivesItsLockIsReportedOnceAndInterruptedUntilItEnds() throws Exception {
        expectEscalation(startWork(DEFAULTS.maxHold(ofSeconds(1))), 1000, 4000);
    }

    @Test
    void longGraceDoesNotDelayTheWarningBeyondTheInterruptions() throws Exception {
        expectEscalation(startWork(DEFAULTS.maxHold(ofSeconds(1)).grace(ofSeconds(15))), 1000, 11_000);
    }

    @Test
    void closingLeavesTheRestOfTheLeaseToTheRollback() throws Exception {
        var pending = startWork(DEFAULTS);
        var closing = CompletableFuture.runAsync(client::close);
        await(() -> !interruptions.isEmpty());
        expectEscalation(pending, 29_950, 29_950);
        closing.get();
    }
}
