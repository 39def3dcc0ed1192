package ticketing;

import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicLong;
import org.junit.jupiter.api.Test;

/** A client that closes while work is running. The lease is 30 s. */
class CloseTest extends WarningFixture {
    private static final String STILL_RUNNING = "the work on k is still running after the client has closed; "
            + "its lock, unless lost, renews until the work returns";

    private final CompletableFuture<Ticket> working = new CompletableFuture<>();
    private final CompletableFuture<Void> mayReturn = new CompletableFuture<>();
    private final Semaphore interruptions = new Semaphore(0);

    /** Closes its client from a shutdown hook, while its work hangs. */
    static final class Hanging {
        public static void main(String[] args) throws Exception {
            var clock = new AtomicLong();
            var client = new Client(new Config().urls(args[0]), clock::get);
            Runtime.getRuntime().addShutdownHook(new Thread(client::close));
            client.runWithLock("k", DEFAULTS, ticket -> {
                ticket.lost().thenRun(() -> clock.set(5000));
                System.exit(3);
            });
        }
    }

    private void swallowInterruptions(Ticket ticket) throws Exception {
        working.complete(ticket);
        while (!mayReturn.isDone()) {
            try {
                mayReturn.get();
            } catch (InterruptedException e) {
                interruptions.release();
            }
        }
    }

    private Future<?> start(LockOptions options, Client.Action<Exception> work) throws Exception {
        var pending = call(() -> client.withLock("k", options, Client.withoutResult(work)));
        server.expect("acquire").grant("7", 30);
        return pending;
    }

    /** Closes the client under running work, which takes 5 s. */
    private void closeUnderWork() throws Exception {
        working.get();
        var closing = new Thread(client::close);
        closing.start();
        await(() -> closing.getState() == Thread.State.TIMED_WAITING);
        setClock(clock.get() + 5000);
        closing.join();
    }

    /** Confirms the renewal that is due at a time. */
    private void renewAt(long time) throws Exception {
        setClock(time);
        server.expect("renew").grant("7", 30);
        Ticket ticket = working.get();
        await(() -> ticket.validUntil() == time + 29_950);
    }

    private void finish(Future<?> pending) throws Exception {
        mayReturn.complete(null);
        confirmRelease();
        assertEquals(Loss.CLOSED, failure(TicketingException.Lost.class, pending).reason());
    }

    @Test
    void holdRenewsUntilItsWorkReturnsAndThenEndsTheThreads() throws Exception {
        var pending = start(DEFAULTS, this::swallowInterruptions);
        closeUnderWork();
        assertEquals(List.of(STILL_RUNNING), List.copyOf(warnings));
        for (long time = 10_000; time <= 60_000; time += 10_000) {
            renewAt(time);
        }
        closeUnderWork();
        finish(pending);
        assertEquals(List.of(STILL_RUNNING), allWarnings());
    }

    @Test
    void ticketEndsAtTheCloseAlthoughItsHoldRenews() throws Exception {
        var hasStopped = new CompletableFuture<Void>();
        var pending = start(DEFAULTS, ticket -> {
            working.complete(ticket);
            while (!ticket.remaining().isZero()) {
                Thread.yield();
            }
            hasStopped.complete(null);
            mayReturn.join();
        });
        closeUnderWork();
        hasStopped.get();
        renewAt(10_000);
        assertEquals(Duration.ZERO, working.get().remaining());
        assertEquals(Optional.of(Loss.CLOSED), working.get().loss());
        assertEquals(Loss.CLOSED, working.get().lost().get());
        finish(pending);
    }

    @Test
    void renewalsDoNotPostponeTheRepeatedInterruption() throws Exception {
        var pending = start(DEFAULTS, this::swallowInterruptions);
        closeUnderWork();
        interruptions.acquire();
        renewAt(10_000);
        renewAt(20_000);
        assertFalse(working.get().isOutlived());
        renewAt(30_000);
        assertEquals(0, interruptions.availablePermits());
        renewAt(40_000);
        interruptions.acquire();
        finish(pending);
    }

    @Test
    void jobRenewsAfterItsStopIsReported() throws Exception {
        var pending = call(() -> client.once("k", 5, new OnceOptions(), ticket -> {
            working.complete(ticket);
            client.close();
            return mayReturn.join();
        }));
        server.expect("acquire").grant("7", 30);
        String checkpoint = "{'number': 4, 'token': 3, 'label': '', 'due': 0}";
        server.expect("advance").respond(200, checkpoint);
        server.expect("advance").respond(200, checkpoint);
        assertEquals(STILL_RUNNING, warnings.take());
        renewAt(10_000);
        mayReturn.complete(null);
        confirmRelease();
        failure(TicketingException.Unrecorded.class, pending);
    }

    @Test
    void leaderRenewsUntilItReturns() throws Exception {
        var pending = call(() -> {
            client.runAsLeader("k", DEFAULTS, this::swallowInterruptions);
            return null;
        });
        server.expect("acquire").grant("7", 30);
        closeUnderWork();
        renewAt(10_000);
        mayReturn.complete(null);
        confirmRelease();
        failure(TicketingException.Closed.class, pending);
    }

    @Test
    void workThatClosesItsClientIsReportedAndKeepsItsConnection() throws Exception {
        var pending = call(() -> client.withLock("k", DEFAULTS, ticket -> {
            Thread.currentThread().interrupt(); // The signal may arrive as early as this.
            client.close();
            assertEquals(List.of(STILL_RUNNING), List.copyOf(warnings));
            working.complete(ticket);
            return mayReturn.join();
        }));
        var acquire = server.expect("acquire");
        acquire.grant("7", 30);
        working.get();
        setClock(10_000);
        assertEquals(acquire.port(), server.expect("renew").port());
        finish(pending);
    }

    @Test
    void renewalSurvivesACloseAndAFailedNode() throws Exception {
        var pending = start(DEFAULTS, this::swallowInterruptions);
        Ticket ticket = working.get();
        setClock(10_000);
        var first = server.expect("renew");
        var closing = new Thread(client::close);
        closing.start();
        interruptions.acquire();
        first.http().close();
        afterPause("renew").grant("7", 30);
        await(() -> ticket.validUntil() > 30_000);
        finish(pending);
        closing.join();
    }

    @Test
    void lossEndsTheRenewalAfterACloseAndIsLogged() throws Exception {
        var pending = start(DEFAULTS, this::swallowInterruptions);
        closeUnderWork();
        setClock(10_000);
        server.expect("renew").refuse(409, "not_held");
        Ticket ticket = working.get();
        await(() -> !ticket.isRenewing());
        setClock(30_000);
        assertEquals(STILL_RUNNING, warnings.take());
        assertTrue(warnings.take().startsWith("lock k is lost"));
        finish(pending);
    }

    @Test
    void maximumHoldEndsTheRenewalAfterAClose() throws Exception {
        var pending = start(DEFAULTS.maxHold(ofSeconds(35)), this::swallowInterruptions);
        closeUnderWork();
        renewAt(10_000);
        setClock(35_000);
        assertFalse(working.get().isRenewing());
        finish(pending);
    }

    @Test
    void closeEndsTheRenewalOfATicketAndALockWithoutAWarning() throws Exception {
        Ticket ticket = hold(DEFAULTS);
        var lock = client.lock("other", DEFAULTS);
        var locked = call(() -> {
            lock.lock();
            return lock.ticket();
        });
        server.expect("acquire").grant("8", 30);
        locked.get();
        // This waits for the loop to exit, which a renewal would prevent.
        assertEquals(List.of(), allWarnings());
        assertFalse(ticket.isRenewing());
        assertFalse(locked.get().isRenewing());
    }

    @Test
    void closeInAShutdownHookWarnsOnStandardErrorAndLetsTheJvmExit() throws Exception {
        Process process = java(Hanging.class, List.of(), server.config().urls.get(0)).start();
        try {
            server.expect("acquire").grant("7", 30);
            assertEquals(3, process.waitFor());
            var lines = process.errorReader().lines().filter(line -> line.contains(STILL_RUNNING));
            assertEquals(List.of("ticketing: " + STILL_RUNNING), lines.toList());
        } finally {
            process.destroyForcibly();
        }
    }
}
