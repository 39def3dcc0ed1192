package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.InetAddress;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Errors in the loop's timers, as when the heap is full. */
class TimerErrorTest extends Fixture {
    private final Semaphore errors = new Semaphore(0);
    private final CompletableFuture<Ticket> working = new CompletableFuture<>();
    private final CompletableFuture<Void> interrupted = new CompletableFuture<>();
    /** The clock throws when this method reads it. */
    private volatile String failing = "";

    @BeforeEach
    void useFailingClock() {
        client = new Client(server.config(), () -> {
            if (StackWalker.getInstance().walk(frames -> frames.anyMatch(this::isFailing))) {
                errors.release();
                throw new OutOfMemoryError("injected by a test");
            }
            return clock.get();
        });
    }

    private boolean isFailing(StackWalker.StackFrame frame) {
        return failing.equals(frame.getClassName() + "." + frame.getMethodName());
    }

    private void startWork() throws Exception {
        call(() -> client.withLock("k", DEFAULTS, ticket -> {
            working.complete(ticket);
            try {
                return new CompletableFuture<Void>().get();
            } finally {
                interrupted.complete(null);
            }
        }));
        server.expect("acquire").grant("7", 30);
        working.get();
    }

    @Test
    void renewalSurvivesAnErrorInEachOfItsSteps() throws Exception {
        startWork();
        Ticket ticket = working.get();
        for (String method : List.of("Ticket.tick", "Call.<init>", "Call.sendNext")) {
            failing = "ticketing." + method;
            clock.addAndGet(10_000);
            while (!errors.tryAcquire(10, TimeUnit.MILLISECONDS)) {
                clock.addAndGet(5);
            }
            failing = "";
            afterPause("renew").grant("7", 30);
            await(() -> ticket.remaining().toMillis() > 25_000);
            errors.drainPermits();
        }
        assertFalse(ticket.lost().isDone());
    }

    @Test
    void firstTimerOfATicketIsRetried() throws Exception {
        failing = "ticketing.Ticket.tick";
        startWork();
        errors.acquire();
        failing = "";
        clock.addAndGet(10_000);
        server.expect("renew");
    }

    @Test
    void workIsSignalledAtItsGraceIfNoRenewalCanStart() throws Exception {
        startWork();
        var lost = working.get().lost();
        failing = "ticketing.Call.<init>";
        clock.set(26_800);
        errors.acquire();
        assertFalse(lost.isDone());
        clock.set(26_950);
        assertEquals(Loss.EXPIRED, lost.get());
        interrupted.get();
    }

    @Test
    void signalThatFailsIsSentAgain() throws Exception {
        Ticket ticket = hold(DEFAULTS);
        var attempts = new AtomicInteger();
        ticket.onSignal(() -> {
            if (attempts.incrementAndGet() == 1) {
                throw new OutOfMemoryError("injected by a test");
            }
        });
        var lost = ticket.lost();
        clock.addAndGet(30_000);
        await(() -> attempts.get() > 0);
        clock.addAndGet(100);
        assertEquals(Loss.EXPIRED, lost.get());
        assertEquals(2, attempts.get());
    }

    @Test
    void timerThatAlwaysFailsNeitherSpinsNorStarvesOthers() throws Exception {
        var loop = new Loop(host(InetAddress::getAllByName));
        var attempts = new AtomicInteger();
        loop.execute(() -> loop.alarm(0, () -> {
            attempts.incrementAndGet();
            throw new IllegalStateException("injected by a test");
        }));
        for (int count = 0; count < 20; count++) {
            var later = new CompletableFuture<Void>();
            loop.execute(() -> loop.schedule(0, () -> later.complete(null)));
            later.get();
        }
        assertTrue(attempts.get() <= 2, attempts + " attempts while the clock stood still");
        clock.addAndGet(100);
        await(() -> attempts.get() > 2);
        loop.close();
    }
}
