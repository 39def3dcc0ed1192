package ticketing;

import static java.time.Duration.ofMillis;
import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;

class ClientTest extends Fixture {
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
        clock.addAndGet(2000);
        first.respond(409, "{'code': 'still_waiting', 'definite': false, 'position': 'p'}");
        server.expect("acquire").respond(502, "<html>");
        var last = server.expect("acquire");
        assertEquals(List.of("b", first.field("request_id"), "p", "3598"),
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
    void acquireWhoseAttemptsAreStillConnectingIsNotInDoubt() throws Exception {
        try (var frozen = new ServerSocket(0, 1, InetAddress.getByName("127.0.0.1"))) {
            frozen.setSoTimeout(30_000);
            var config = new Config().urls("https://127.0.0.1:" + frozen.getLocalPort());
            client = new Client(config, host(InetAddress::getAllByName));
            var pending = call(() -> client.acquire("k", DEFAULTS));
            try (var first = frozen.accept()) {
                assertTrue(first.getInputStream().read() >= 0);
                setClockAfterHelpers(Handshakes.class, Call.RESPONSE_TIMEOUT_MS);
                try (var retry = frozen.accept()) {
                    assertTrue(retry.getInputStream().read() >= 0);
                    setClockAfterHelpers(Handshakes.class, 3_600_000);
                    await(pending::isDone);
                }
                String message = failure(TicketingException.Unavailable.class, pending).getMessage();
                assertTrue(message.contains("listen-http"), message);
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
        assertEquals("b", afterPause("renew").node());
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
        var release = call(ticket::release);
        confirmRelease();
        release.get();
    }

    @Test
    void releaseAfterALossIsNotReportedAsASuccess() throws Exception {
        for (boolean isReleased : List.of(false, true)) {
            Ticket ticket = hold(DEFAULTS);
            clock.addAndGet(30_000);
            var release = call(ticket::release);
            server.expect("release").respond(502, "<html>");
            server.expect("release").respond(200, "{'released': " + isReleased + "}");
            assertEquals(Ticket.Release.NOT_HELD, release.get());
        }
    }

    @Test
    void releaseStillWorksAfterTheThreadsOfAClosedClientHaveEnded() throws Exception {
        Ticket ticket = hold(DEFAULTS);
        client.close();
        clock.addAndGet(30_000);
        awaitThreads();
        var release = call(ticket::release);
        confirmRelease();
        assertEquals(Ticket.Release.RELEASED, release.get());
        awaitThreads();
    }

    @Test
    void tryIsNotRefusedBecauseOfAnEarlierAcquireThatIsBeingCancelled() throws Exception {
        var caught = new CompletableFuture<Thread>();
        var pending = call(() -> {
            caught.complete(Thread.currentThread());
            assertThrows(InterruptedException.class, () -> client.acquire("k", DEFAULTS));
            return client.tryAcquire("k", DEFAULTS);
        });
        server.expect("acquire");
        caught.get().interrupt();
        var requests = new HashMap<String, MockServer.Exchange>();
        for (var request : List.of(server.next(), server.next())) {
            requests.put(request.operation(), request);
        }
        requests.get("acquire").refuse(409, "locked");
        requests.get("cancel").respond(200, "{'cancelled': 'hold'}");
        server.expect("acquire").grant("9", 30);
        assertEquals(9, pending.get().orElseThrow().token());
    }

    @Test
    void lostRetainsFewFuturesAndNoCallerCanCancelAnothers() throws Exception {
        Ticket ticket = hold(DEFAULTS);
        assertTrue(ticket.lost().cancel(true));
        var futures = new HashSet<CompletableFuture<Loss>>();
        for (int count = 0; count < 10_000; count++) {
            futures.add(ticket.lost());
        }
        assertEquals(17, futures.size());
        ticket.lost().cancel(true);
        ticket.lost().complete(Loss.EXPIRED);
        failure(TimeoutException.class, ticket.lost().orTimeout(1, TimeUnit.MILLISECONDS));
        client.close();
        futures.add(ticket.lost());
        for (var future : futures) {
            assertEquals(Loss.CLOSED, future.get());
        }
        var release = call(ticket::release);
        confirmRelease();
        release.get();
    }
}
