package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.sun.management.UnixOperatingSystemMXBean;
import java.lang.management.ManagementFactory;
import java.net.InetAddress;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicLong;
import java.util.logging.Level;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledOnOs;
import org.junit.jupiter.api.condition.OS;

/** The cases of a close that {@link ShutdownTableTest} does not cover. The lease is 30 s. */
class CloseTest extends WarningFixture {
    private static final String ADVICE =
            "; each lock renews until it is released, so release even a lost ticket";
    private static final String STILL_HOLDS = "the client has closed, but still holds \"k\"" + ADVICE;
    private static final String HAS_LOST = "the closed client has lost its lock on \"k\": ";
    private static final String STILL_RUNNING = "the client has closed, but the interrupted work on \"k\" is "
            + "still running; in 10 s, the client starts to interrupt it every second";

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

    /** Runs a cycle to open the JDK's own descriptors, and then a thousand that must leave nothing behind. */
    static final class Cycling {
        private static final Logger LOGGER = Logger.getLogger("ticketing");

        public static void main(String[] args) throws Exception {
            LOGGER.setLevel(Level.OFF);
            var system = (UnixOperatingSystemMXBean) ManagementFactory.getOperatingSystemMXBean();
            cycle(args[0], 1);
            long descriptors = system.getOpenFileDescriptorCount();
            cycle(args[0], 1000);
            // The JVM briefly opens files of its own.
            await(() -> system.getOpenFileDescriptorCount() <= descriptors);
        }

        private static void cycle(String url, int count) throws Exception {
            var threads = new ConcurrentLinkedQueue<Thread>();
            var host = new Host(() -> 0, task -> {
                Thread thread = Transport.daemon(task);
                threads.add(thread);
                return thread;
            }, InetAddress::getAllByName);
            Callable<Ticket.Release> cycle = () -> {
                var client = new Client(new Config().urls(url), host);
                Ticket ticket = client.acquire("k", DEFAULTS);
                client.close();
                return ticket.release();
            };
            var callers = Executors.newFixedThreadPool(8, Transport::daemon);
            for (var release : callers.invokeAll(Collections.nCopies(count, cycle))) {
                assertEquals(Ticket.Release.RELEASED, release.get());
            }
            for (Thread thread = threads.poll(); thread != null; thread = threads.poll()) {
                thread.join();
            }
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

    /** Closes the client under work that swallows its interruption, which takes 5 s. */
    private void closeUnderWork() throws Exception {
        working.get();
        var closing = new Thread(client::close);
        closing.start();
        interruptions.acquire();
        setClockAfterHelpers(Scope.class, 5000);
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

    /** Releases the last ticket, and returns the warnings that the test has not taken. */
    private List<String> releaseLast(Ticket ticket) throws Exception {
        var release = call(ticket::release);
        confirmRelease();
        release.get();
        return allWarnings();
    }

    @Test
    void oneWarningNamesThreeKeysAndCountsTheRest() throws Exception {
        server.acceptEverything();
        client.acquire("released", DEFAULTS).release();
        var tickets = List.of(client.acquire("a", DEFAULTS.limit(2)), client.acquire("a", DEFAULTS.limit(2)),
                client.acquire(List.of("b\"", "c", "d"), DEFAULTS), client.acquire("e", DEFAULTS));
        client.close();
        client.close();
        tickets.forEach(Ticket::release);
        String keys = "\"a\", \"b\\\"\", \"c\" and 2 more";
        assertEquals(List.of("the client has closed, but still holds " + keys + ADVICE), allWarnings());
    }

    @Test
    void closeWaitsForAReleaseInFlightAndDoesNotWarn() throws Exception {
        Ticket ticket = hold(DEFAULTS);
        var release = call(ticket::release);
        var request = server.expect("release");
        var closing = new Thread(client::close);
        closing.start();
        request.accept();
        closing.join();
        assertEquals(Ticket.Release.RELEASED, release.get());
        assertEquals(Optional.empty(), ticket.loss());
        assertEquals(List.of(), allWarnings());
    }

    @Test
    void ticketThatStartsDuringTheCloseRenewsAndIsNamed() throws Exception {
        var closing = new Thread(() -> client.close());
        Host host = host(InetAddress::getAllByName);
        client = new Client(server.config(), new Host(() -> {
            if (isStartingATicket()) {
                closing.start();
                while (closing.getState() != Thread.State.WAITING) {
                    Thread.yield();
                }
            }
            return clock.get();
        }, host.threads(), host.resolver()));
        Ticket ticket = hold(DEFAULTS);
        closing.join();
        assertEquals(Optional.of(Loss.CLOSED), ticket.loss());
        working.complete(ticket);
        renewAt(10_000);
        assertEquals(List.of(STILL_HOLDS), releaseLast(ticket));
    }

    private static boolean isStartingATicket() {
        return StackWalker.getInstance()
                .walk(frames -> frames.anyMatch(frame -> frame.toString().contains(".Ticket.start(")));
    }

    @Test
    void onlyTheOutermostUnlockReleasesAfterAClose() throws Exception {
        var lock = client.lock("k", DEFAULTS);
        var inner = call(() -> {
            lock.lock();
            lock.lock();
            client.close();
            assertEquals(Loss.CLOSED, assertThrows(TicketingException.Lost.class, lock::lock).reason());
            lock.unlock();
            return lock.ticket();
        });
        server.expect("acquire").accept();
        working.complete(inner.get());
        renewAt(10_000);
        finish(caller.submit(lock::unlock));
    }

    @Test
    void threadThatExitsWithoutUnlockingEndsTheRenewalAfterAClose() throws Exception {
        var owner = new Thread(() -> {
            client.lock("k", DEFAULTS).lock();
            client.close();
        }, "owner");
        owner.start();
        server.expect("acquire").accept();
        owner.join();
        assertEquals(STILL_HOLDS, warnings.take());
        setClock(10_000);
        assertEquals(List.of("thread \"owner\" exited without unlocking k"), allWarnings());
        assertFalse(server.hasRequest());
    }

    @Test
    void returnedThreadEndsTheRenewalAfterACloseWithoutARelease() throws Exception {
        var thread = Transport.daemon(mayReturn::join);
        thread.start();
        var pending = call(() -> client.withLock("k", DEFAULTS, ticket -> {
            client.close();
            return thread;
        }));
        server.expect("acquire").accept();
        var lost = failure(TicketingException.Lost.class, pending);
        assertInstanceOf(IllegalArgumentException.class, lost.getCause());
        assertEquals(List.of(STILL_HOLDS), allWarnings());
        assertFalse(server.hasRequest());
        mayReturn.complete(null);
    }

    @Test
    void closedClientWaitsForItsNextRenewalOutsideNativeCode() throws Exception {
        Ticket ticket = hold(DEFAULTS);
        client.close();
        Thread loop = onLoop(Thread::currentThread);
        await(() -> loop.getState() == Thread.State.TIMED_WAITING);
        releaseLast(ticket);
    }

    @Test
    @Timeout(300)
    @EnabledOnOs({OS.LINUX, OS.MAC})
    void thousandCyclesLeakNoThreadOrSocket() throws Exception {
        server.acceptEverything();
        Process process = java(Cycling.class, List.of(), server.config().urls.get(0)).start();
        try {
            assertEquals(0, process.waitFor(), () -> process.errorReader().lines().toList().toString());
        } finally {
            process.destroyForcibly();
        }
    }

    @Test
    void repeatedInterruptionIsAnnouncedAndRenewalsDoNotPostponeIt() throws Exception {
        var pending = start(DEFAULTS, this::swallowInterruptions);
        closeUnderWork();
        renewAt(10_000);
        renewAt(20_000);
        assertFalse(working.get().isOutlived());
        assertEquals(STILL_HOLDS, warnings.take());
        renewAt(30_000);
        assertEquals(STILL_RUNNING, warnings.take());
        assertEquals(0, interruptions.availablePermits());
        renewAt(40_000);
        interruptions.acquire();
        finish(pending);
        assertEquals(List.of(), allWarnings());
    }

    @Test
    void workThatClosesItsClientIsReportedAndKeepsItsConnection() throws Exception {
        var pending = call(() -> client.withLock("k", DEFAULTS, ticket -> {
            Thread.currentThread().interrupt(); // The signal may arrive as early as this.
            client.close();
            assertEquals(List.of(STILL_HOLDS), List.copyOf(warnings));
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
        Ticket ticket = hold(DEFAULTS);
        client.close();
        assertEquals(STILL_HOLDS, warnings.take());
        setClock(10_000);
        server.expect("renew").refuse(409, "not_held");
        awaitThreads();
        assertEquals(Optional.of(Loss.CLOSED), ticket.loss());
        assertEquals(List.of(HAS_LOST + "NOT_HELD"), releaseLast(ticket));
    }

    @Test
    void expiryEndsTheRenewalOfWorkAfterACloseAndIsLogged() throws Exception {
        var pending = start(DEFAULTS, this::swallowInterruptions);
        closeUnderWork();
        assertEquals(STILL_HOLDS, warnings.take());
        setClock(30_000);
        assertEquals(Set.of(HAS_LOST + "EXPIRED (no renewal was confirmed in time)", STILL_RUNNING),
                Set.of(warnings.take(), warnings.take()));
        assertFalse(working.get().isRenewing());
        finish(pending);
        assertEquals(List.of(), allWarnings());
    }

    @Test
    void closeInAShutdownHookWarnsOnStandardErrorAndLetsTheJvmExit() throws Exception {
        Process process = java(Hanging.class, List.of(), server.config().urls.get(0)).start();
        try {
            server.expect("acquire").grant("7", 30);
            assertEquals(3, process.waitFor());
            var lines = process.errorReader().lines().filter(line -> line.contains(STILL_HOLDS));
            assertEquals(List.of("ticketing: " + STILL_HOLDS), lines.toList());
        } finally {
            process.destroyForcibly();
        }
    }
}
