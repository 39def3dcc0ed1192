package ticketing;

import static java.time.Duration.ofMillis;
import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicLong;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;

/** The clock advances only when a test advances it, so no request times out unexpectedly. */
@Timeout(60)
class ClientTest {
    private static final LockOptions DEFAULTS = new LockOptions();

    private final AtomicLong clock = new AtomicLong();
    private final ExecutorService caller = Executors.newSingleThreadExecutor();
    private MockServer server;
    private Client client;

    @BeforeEach
    void start() throws IOException {
        server = new MockServer();
        client = new Client(server.config(), clock::get);
    }

    @AfterEach
    void stop() {
        caller.shutdownNow();
        server.close();
    }

    private <T> Future<T> call(Callable<T> task) {
        return caller.submit(task);
    }

    private Ticket hold(LockOptions options) throws Exception {
        var pending = call(() -> client.acquire("k", options));
        server.expect("acquire").grant("7", 30);
        return pending.get();
    }

    private void confirmRelease() throws Exception {
        server.expect("release").respond(200, "{'released': true}");
    }

    private void expectSilence() throws Exception {
        var sentinel = call(() -> client.holders("sentinel"));
        server.expect("watch").respond(200, "{'version': '1', 'holders': []}");
        sentinel.get();
    }

    private static <T> T failure(Class<T> type, Future<?> future) {
        return assertInstanceOf(type, assertThrows(ExecutionException.class, future::get).getCause());
    }

    @Test
    void invalidArgumentsSendNothing() throws Exception {
        for (Executable invalid : List.<Executable>of(
                () -> DEFAULTS.waitFor(ofMillis(-1)),
                () -> DEFAULTS.lease(ofMillis(250_001)),
                () -> DEFAULTS.label("é".repeat(65)),
                () -> DEFAULTS.limit(0),
                () -> DEFAULTS.lease(ofMillis(999)),
                () -> client.lock("a b", DEFAULTS),
                () -> client.lock("k", DEFAULTS.minWorkBudget(ofSeconds(30))),
                () -> client.acquire("a b", DEFAULTS),
                () -> client.acquire("\ud800", DEFAULTS),
                () -> client.acquire(List.of(), DEFAULTS),
                () -> client.acquire(List.of("a", "b"), DEFAULTS.shared()),
                () -> client.acquire("k", DEFAULTS.shared().limit(2)),
                () -> client.acquire("k", DEFAULTS.minWorkBudget(ofSeconds(31))))) {
            assertThrows(IllegalArgumentException.class, invalid);
        }
        expectSilence();
    }

    @Test
    void acquireResumesOnAnotherNodeWithItsIdPositionAndRemainingWait() throws Exception {
        var pending = call(() -> client.acquire("k", DEFAULTS.waitFor(ofSeconds(3600))));
        var first = server.expect("acquire");
        clock.addAndGet(600_000);
        first.respond(409, "{'code': 'still_waiting', 'definite': false, 'position': 'p'}");
        server.expect("acquire").respond(502, "<html>");
        var last = server.expect("acquire");
        assertEquals(List.of("b", first.field("request_id"), "p", "3000"),
                List.of(last.node(), last.field("request_id"), last.field("position"), last.field("wait")));
        clock.addAndGet(2000);
        last.grant("18446744073709551615", 30);
        Ticket ticket = pending.get();
        assertEquals(ofMillis(27_950), ticket.remaining());
        var release = call(ticket::release);
        var request = server.expect("release");
        assertEquals("18446744073709551615", request.field("token"));
        request.respond(200, "{'released': false}");
        assertEquals(Ticket.Release.NOT_HELD, release.get());
        assertThrows(ExecutionException.class, ticket.lost()::get);
    }

    @Test
    void lockedNamesTheBlocker() throws Exception {
        var pending = call(() -> client.acquire("k", DEFAULTS));
        server.expect("acquire").respond(409, "{'code': 'locked', 'definite': true,"
                + "'detail': 'held; retry with a new request_id',"
                + "'blocker': {'key': 'k', 'holders': 1, 'waiting': 2, 'token': 7, 'label': 'job',"
                + "'age': 1.5}}");
        var blocker = new TicketingException.Blocker(
                "k", 1, 2, OptionalLong.of(7), "job", ofMillis(1500), false);
        assertEquals(Optional.of(blocker), failure(TicketingException.Locked.class, pending).blocker());
        assertEquals("locked: held", failure(TicketingException.Locked.class, pending).getMessage());
        expectSilence();
    }

    @Test
    void interruptedAcquireIsWithdrawn() throws Exception {
        var pending = call(() -> client.acquire("k", DEFAULTS.waitFor(ofSeconds(60))));
        String id = server.expect("acquire").field("request_id");
        caller.shutdownNow();
        failure(InterruptedException.class, pending);
        var cancel = server.expect("cancel");
        assertEquals(id, cancel.field("request_id"));
        cancel.respond(200, "{'cancelled': 'waiter'}");
    }

    @Test
    void acquireIsIndeterminateUnlessItsCancelSucceeds() throws Exception {
        for (boolean succeeds : List.of(true, false)) {
            var pending = call(() -> client.acquire("k", DEFAULTS));
            server.expect("acquire");
            clock.addAndGet(5000);
            var cancel = server.expect("cancel");
            if (succeeds) {
                cancel.respond(200, "{'cancelled': 'hold'}");
            } else {
                clock.addAndGet(5000);
            }
            assertEquals(succeeds ? "Unavailable" : "Indeterminate",
                    failure(TicketingException.class, pending).getClass().getSimpleName());
        }
    }

    @Test
    void acquireThatIsStillConnectingIsNotInDoubt() throws Exception {
        try (var frozen = new ServerSocket(0, 1, InetAddress.getByName("127.0.0.1"))) {
            client = new Client(new Config().urls("https://127.0.0.1:" + frozen.getLocalPort()), clock::get);
            var pending = call(() -> client.acquire("k", DEFAULTS));
            try (var connection = frozen.accept()) {
                assertTrue(connection.getInputStream().read() >= 0);
                while (!pending.isDone()) {
                    clock.addAndGet(5000);
                    Thread.sleep(10);
                }
                String message = failure(TicketingException.Unavailable.class, pending).getMessage();
                assertTrue(message.contains("listen-http"));
            }
        }
    }

    @Test
    void noIdleConnectionIsUsedAfterARequestGetsNoResponse() throws Exception {
        String free = "{'version': '1', 'holders': []}";
        var threads = Executors.newCachedThreadPool();
        for (boolean isFrozen : List.of(true, false)) {
            client = new Client(server.config(), clock::get);
            Callable<KeyState> query = () -> client.watch("k").next();
            var queries = List.of(threads.submit(query), threads.submit(query), threads.submit(query));
            var idle = new ArrayList<Integer>();
            var requests = List.of(server.expect("watch"), server.expect("watch"), server.expect("watch"));
            for (var request : requests) {
                idle.add(request.port());
                request.respond(200, free);
            }
            for (var finished : queries) {
                finished.get();
            }
            var pending = threads.submit(query);
            var unanswered = server.expect("watch");
            if (isFrozen) {
                clock.addAndGet(2000);
            } else {
                unanswered.http().close();
            }
            var retry = server.expect("watch");
            assertFalse(idle.contains(retry.port()));
            retry.respond(200, free);
            pending.get();
        }
        threads.shutdown();
    }

    @Test
    void refusedSecretIsReadAgain(@TempDir Path directory) throws Exception {
        Path file = Files.writeString(directory.resolve("secret"), "old\n");
        // With four addresses, no retry waits for the clock.
        String url = server.config().urls.get(0);
        client = new Client(new Config().urls(url, url, url, url).secretFile(file), clock::get);
        Files.writeString(file, "new\n");
        var pending = call(() -> client.acquire("k", DEFAULTS));
        for (String secret : List.of("old", "new", "new")) {
            var request = server.expect("acquire");
            assertEquals("Bearer " + secret, request.http().getRequestHeaders().getFirst("Authorization"));
            request.refuse(401, "unauthorized");
        }
        server.expect("acquire").grant("7", 30);
        assertEquals(7, pending.get().token());
    }

    @Test
    void onlyAnAcceptedSecretIsRetriedAndOnlyForAWhile() throws Exception {
        for (boolean isAccepted : List.of(false, true)) {
            var pending = call(() -> client.watch("k").next());
            server.expect("watch").refuse(401, "unauthorized");
            if (isAccepted) {
                server.expect("watch");
                clock.addAndGet(10_000);
                server.expect("watch").refuse(401, "unauthorized");
            }
            failure(TicketingException.Auth.class, pending);
            expectSilence();
        }
    }

    @Test
    void expiredGrantQueuesAgainWhileTheWaitLasts() throws Exception {
        var pending = call(() -> client.acquire("k", DEFAULTS.waitFor(ofSeconds(2))));
        var ids = new ArrayList<String>();
        for (int turn = 0; turn < 2; turn++) {
            var request = server.expect("acquire");
            ids.add(request.field("request_id"));
            clock.addAndGet(1000);
            request.grant("7", 1);
            server.expect("renew").refuse(409, "not_held");
        }
        server.expect("cancel").respond(200, "{'cancelled': 'nothing'}");
        assertEquals("insufficient lease: the grant expired before it arrived",
                failure(TicketingException.InsufficientLease.class, pending).getMessage());
        assertNotEquals(ids.get(0), ids.get(1));
    }

    @Test
    void releaseRevealsALossUnlessAnEarlierCopyMayHaveSucceeded() throws Exception {
        var closed = caller.submit(hold(DEFAULTS)::close);
        server.expect("release").respond(200, "{'released': false}");
        assertEquals(Loss.NOT_HELD, failure(TicketingException.Lost.class, closed).reason());
        var campaign = call(() -> {
            var terms = new ArrayList<Long>();
            client.campaign("k", DEFAULTS, ticket -> terms.add(ticket.token()));
            return terms;
        });
        server.expect("acquire").grant("7", 30);
        server.expect("release").respond(200, "{'released': false}");
        server.expect("acquire").grant("9", 30);
        server.expect("release").respond(502, "<html>");
        server.expect("release").respond(200, "{'released': false}");
        assertEquals(List.of(7L, 9L), campaign.get());
    }

    @Test
    void renewalSurvivesErrorsAndAFrozenNode() throws Exception {
        Ticket ticket = hold(DEFAULTS);
        clock.addAndGet(10_000);
        server.expect("renew").refuse(429, "busy");
        assertEquals("b", server.expect("renew").node());
        clock.addAndGet(2000);
        server.expect("renew").grant("7", 25);
        while (ticket.remaining().toMillis() != 24_950) {
            Thread.sleep(10);
        }
        clock.addAndGet(5000);
        server.expect("renew").refuse(409, "not_held");
        assertEquals(Loss.NOT_HELD, ticket.lost().get());
    }

    @Test
    void ticketExpiresBeforeTheLeaseAndCloseReportsIt() throws Exception {
        Ticket ticket = hold(DEFAULTS);
        clock.addAndGet(29_950);
        assertEquals(Loss.EXPIRED, ticket.lost().get());
        var closed = caller.submit(ticket::close);
        confirmRelease();
        assertEquals(Loss.EXPIRED, failure(TicketingException.Lost.class, closed).reason());
    }

    @Test
    void blockedCallbackDelaysNoOtherLoss() throws Exception {
        Ticket first = hold(DEFAULTS.maxHold(ofSeconds(1)));
        Ticket second = hold(DEFAULTS.maxHold(ofSeconds(2)));
        var both = first.lost().thenApply(loss -> {
            clock.addAndGet(1000);
            return second.lost().join();
        });
        clock.addAndGet(1000);
        assertEquals(Loss.MAX_HOLD, both.get());
    }

    @Test
    void closeEndsTicketsAndRefusesAcquires() throws Exception {
        Ticket ticket = hold(DEFAULTS);
        client.close();
        assertEquals(Optional.of(Loss.CLOSED), ticket.loss());
        assertThrows(TicketingException.Closed.class, () -> client.acquire("k", DEFAULTS));
    }

    @Test
    void lockIsReentrantAndBelongsToItsThread() throws Exception {
        DistributedLock lock = client.lock("k", DEFAULTS);
        var refused = call(lock::tryLock);
        server.expect("acquire").refuse(409, "locked");
        assertFalse(refused.get());
        var nested = call(() -> {
            Thread.currentThread().interrupt();
            lock.lock();
            lock.lock();
            lock.unlock();
            assertTrue(Thread.interrupted());
            return lock.ticket().token();
        });
        server.expect("acquire").refuse(409, "locked");
        server.expect("acquire").grant("7", 30);
        assertEquals(7, nested.get());
        assertThrows(IllegalMonitorStateException.class, lock::unlock);
        expectSilence();
        var unlocked = caller.submit(lock::unlock);
        confirmRelease();
        unlocked.get();
    }

    @Test
    void watchReturnsOnlyChanges() throws Exception {
        Watch watch = client.watch("k");
        var states = call(() -> List.of(watch.next().holders(), watch.next().holders()));
        String held = "{'version': '1', 'holders': [{'token': 7, 'slot': 1, 'limit': 2, 'age': 3}]}";
        server.expect("watch").respond(200, held);
        server.expect("watch").respond(200, held);
        var request = server.expect("watch");
        assertEquals("1", request.field("version"));
        request.respond(200, "{'version': '2', 'holders': []}");
        var holder = new KeyState.Holder(7, 1, 2, "", ofSeconds(3), false);
        assertEquals(List.of(List.of(holder), List.of()), states.get());
    }

    @Test
    void deposedLeaderIsInterruptedAndCampaignsAgain() throws Exception {
        var campaign = call(() -> {
            var terms = new ArrayList<Long>();
            client.campaign("k", DEFAULTS, ticket -> {
                terms.add(ticket.token());
                Thread.sleep(ticket.token() == 7 ? Long.MAX_VALUE : 0);
            });
            return terms;
        });
        server.expect("acquire").refuse(429, "busy");
        server.expect("acquire").grant("7", 19);
        server.expect("renew").refuse(409, "not_held");
        confirmRelease();
        server.expect("acquire").grant("9", 30);
        confirmRelease();
        assertEquals(List.of(7L, 9L), campaign.get());
    }

    @Test
    void interruptionEndsACampaignWhileADeposedLeaderStops() throws Exception {
        var deposed = new CountDownLatch(1);
        var mayStop = new CompletableFuture<Void>();
        var campaign = call(() -> {
            client.campaign("k", DEFAULTS, ticket -> {
                try {
                    Thread.sleep(Long.MAX_VALUE);
                } finally {
                    deposed.countDown();
                    mayStop.join();
                }
            });
            return null;
        });
        server.expect("acquire").grant("7", 19);
        server.expect("renew").refuse(409, "not_held");
        deposed.await();
        caller.shutdownNow();
        mayStop.complete(null);
        confirmRelease();
        failure(InterruptedException.class, campaign);
    }

    @Test
    void blockedCallbackDoesNotDelayTheInterruptionOfALeader() throws Exception {
        var leading = new CountDownLatch(1);
        var stopped = new CompletableFuture<Void>();
        var failure = new IllegalStateException("the second term failed");
        var campaign = call(() -> {
            client.campaign("k", DEFAULTS, ticket -> {
                if (ticket.token() == 9) {
                    throw failure;
                }
                ticket.lost().thenRun(stopped::join);
                leading.countDown();
                Thread.sleep(Long.MAX_VALUE);
            });
            return null;
        });
        server.expect("acquire").grant("7", 30);
        leading.await();
        clock.addAndGet(30_000);
        confirmRelease();
        stopped.complete(null);
        server.expect("acquire").grant("9", 30);
        confirmRelease();
        assertEquals(failure, failure(IllegalStateException.class, campaign));
    }
}
