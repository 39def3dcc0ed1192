package ticketing;

import static java.time.Duration.ofMillis;
import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.Assertions;
import org.junit.jupiter.api.Test;

class ScopeTest extends Fixture {
    private final CompletableFuture<Ticket> working = new CompletableFuture<>();

    private void workUntilInterrupted(Ticket ticket) {
        working.complete(ticket);
        while (!Thread.currentThread().isInterrupted()) {
            LockSupport.park();
        }
    }

    /** Returns the loss, after checking whether the call left the thread interrupted. */
    private Future<TicketingException.Lost> lose(LockOptions options, boolean staysInterrupted,
            Client.Action<Exception> work) throws Exception {
        var pending = call(() -> {
            var lost = assertThrows(TicketingException.Lost.class,
                    () -> client.runWithLock("k", options, work));
            assertEquals(staysInterrupted, Thread.interrupted());
            return lost;
        });
        server.expect("acquire").grant("7", 30);
        return pending;
    }

    @Test
    void shortWaitTriesFirstAndIsCancelledAtItsEnd() throws Exception {
        var pending = call(() -> client.withLock("k", DEFAULTS.waitFor(ofMillis(12)), Ticket::token));
        var attempt = server.expect("acquire");
        assertEquals("0", attempt.field("wait"));
        attempt.respond(409, "{'code': 'locked', 'definite': true, 'detail': 'held by other'}");
        assertEquals("1", server.expect("acquire").field("wait"));
        clock.addAndGet(12);
        server.expect("cancel").respond(200, "{'cancelled': 'waiter'}");
        assertTrue(failure(TicketingException.Locked.class, pending).getMessage().contains("held by other"));
    }

    @Test
    void workRunsOnTheCallersThreadAndAnUnconfirmedReleaseIsNoLoss() throws Exception {
        var pending = call(() -> Thread.currentThread()
                == client.withLock(List.of("a", "b"), DEFAULTS, ticket -> Thread.currentThread()));
        server.expect("acquire").grant("7", 30);
        server.expect("release");
        clock.addAndGet(5000);
        assertTrue(pending.get());
    }

    @Test
    void checkedExceptionKeepsItsType() throws Exception {
        var pending = call(() -> {
            try {
                return client.withLock("k", DEFAULTS, ticket -> Files.readString(Path.of("missing")));
            } catch (IOException e) {
                return "caught";
            }
        });
        server.expect("acquire").grant("7", 30);
        confirmRelease();
        assertEquals("caught", pending.get());
    }

    @Test
    void lossInterruptsTheWorkAndCarriesItsException() throws Exception {
        var failure = new IOException("aborted");
        var pending = lose(DEFAULTS.maxHold(ofSeconds(1)), false, ticket -> {
            ticket.lost().thenRun(Assertions::fail);
            workUntilInterrupted(ticket);
            throw failure;
        });
        working.get();
        clock.addAndGet(1000);
        confirmRelease();
        assertEquals(Loss.MAX_HOLD, pending.get().reason());
        assertEquals(failure, pending.get().getCause());
    }

    @Test
    void lossThatOnlyTheReleaseRevealsKeepsTheCallersInterruption() throws Exception {
        var pending = lose(DEFAULTS, true, ticket -> {
            Thread.currentThread().interrupt();
            Thread.sleep(Long.MAX_VALUE);
        });
        server.expect("release").respond(200, "{'released': false}");
        assertEquals(Loss.NOT_HELD, pending.get().reason());
    }

    @Test
    void cancelledWorkKeepsTheLockUntilItReturns() throws Exception {
        var mayStop = new CompletableFuture<Void>();
        var pending = call(() -> client.withLock("k", DEFAULTS, ticket -> {
            workUntilInterrupted(ticket);
            mayStop.join();
            throw new InterruptedException();
        }));
        server.expect("acquire").grant("7", 30);
        Ticket ticket = working.get();
        caller.shutdownNow();
        renew(ticket);
        mayStop.complete(null);
        confirmRelease();
        failure(InterruptedException.class, pending);
    }

    @Test
    void closeWaitsOnlyBrieflyAndNeverReleasesUnderRunningWork() throws Exception {
        var interrupted = new CountDownLatch(1);
        var mayStop = new CompletableFuture<Void>();
        var pending = lose(DEFAULTS, false, ticket -> {
            workUntilInterrupted(ticket);
            interrupted.countDown();
            mayStop.join();
        });
        working.get();
        var closed = CompletableFuture.runAsync(client::close, task -> new Thread(task).start());
        interrupted.await();
        clock.addAndGet(5000);
        closed.get();
        client = new Client(server.config(), clock::get);
        var sentinel = new FutureTask<>(() -> client.holders("sentinel"));
        new Thread(sentinel).start();
        server.expect("watch").respond(200, "{'version': '1', 'holders': []}");
        mayStop.complete(null);
        confirmRelease();
        assertEquals(Loss.CLOSED, pending.get().reason());
    }

    @Test
    void workCanCloseItsOwnClient() throws Exception {
        var pending = lose(DEFAULTS, false, ticket -> client.close());
        confirmRelease();
        assertEquals(Loss.CLOSED, pending.get().reason());
    }

    @Test
    void innerLossDoesNotHideTheOuterOne() throws Exception {
        var pending = lose(DEFAULTS, false, outer -> {
            assertThrows(TicketingException.Lost.class,
                    () -> client.runWithLock("inner", DEFAULTS, this::workUntilInterrupted));
            Thread.sleep(Long.MAX_VALUE);
        });
        server.expect("acquire").grant("9", 30);
        working.get();
        clock.addAndGet(30_000);
        confirmRelease();
        confirmRelease();
        assertInstanceOf(InterruptedException.class, pending.get().getCause());
    }

    @Test
    void innerSignalIsNotMistakenForTheCallersInterruption() throws Exception {
        var interruptions = new AtomicInteger();
        Client.Action<Exception> inner = ticket -> {
            working.complete(ticket);
            // Blocking would clear the first interruption before the second arrives.
            while (interruptions.get() < 2) {
                Thread.yield();
            }
        };
        var staysInterrupted = new FutureTask<>(() -> {
            assertThrows(TicketingException.Lost.class,
                    () -> client.runWithLock("k", DEFAULTS.maxHold(ofSeconds(2)),
                            outer -> client.runWithLock("inner", DEFAULTS.maxHold(ofSeconds(1)), inner)));
            return Thread.interrupted();
        });
        var worker = new Thread(staysInterrupted) {
            @Override
            public void interrupt() {
                super.interrupt();
                interruptions.incrementAndGet();
            }
        };
        worker.start();
        server.expect("acquire").grant("7", 30);
        server.expect("acquire").grant("9", 30);
        working.get();
        clock.addAndGet(1000);
        await(() -> interruptions.get() == 1);
        clock.addAndGet(1000);
        confirmRelease();
        confirmRelease();
        assertFalse(staysInterrupted.get());
    }
}
