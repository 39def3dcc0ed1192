package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.InetAddress;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import ticketing.MockServer.Exchange;

/** Starts calls on a transport with one node, because a backlog of callers would need as many threads. */
class OverloadTest extends Fixture {
    private final List<Call> calls = new ArrayList<>();
    private Transport transport;

    @BeforeEach
    void useOneNode() {
        var config = new Config().urls("http://127.0.0.1:" + server.port() + "/a");
        transport = new Transport(config, host(InetAddress::getAllByName));
    }

    @AfterEach
    void endCalls() {
        calls.forEach(Call::abort);
        transport.close();
    }

    /** Starts calls in one turn of the loop. A batch has room for 20 of them. */
    private List<Call> begin(String operation, String key, int count, long limitMs) {
        Fields fields = new Fields().add("key", key).add("label", "x".repeat(650));
        var payload = new Call.Payload(fields, Call.RESPONSE_TIMEOUT_MS);
        var request = new Call.Request(operation, isRetry -> payload, reply -> true, Call::unlessBusy);
        var started = new ArrayList<Call>();
        onLoop(() -> {
            for (int index = 0; index < count; index++) {
                started.add(new Call(transport, request, 0, clock.get() + limitMs));
            }
        });
        calls.addAll(started);
        return started;
    }

    private void onLoop(Runnable task) {
        CompletableFuture.runAsync(task, transport.loop::execute).join();
    }

    /** Advances the clock, and returns once the loop has handled the timers that are due. */
    private void advance(long ms) {
        var reached = new CompletableFuture<Void>();
        long time = clock.addAndGet(ms);
        onLoop(() -> transport.loop.schedule(time, () -> reached.complete(null)));
        reached.join();
        onLoop(() -> { });
    }

    private List<Exchange> receive(int count) throws InterruptedException {
        var operations = new ArrayList<Exchange>();
        while (operations.size() < count) {
            operations.add(server.next());
        }
        return operations;
    }

    private static void confirm(List<Exchange> operations) throws Exception {
        for (Exchange operation : operations) {
            operation.respond(200, "{}");
        }
    }

    private void expectSentinel() throws Exception {
        Call sentinel = begin("watch", "sentinel", 1, 60_000).get(0);
        server.expect("watch").respond(200, "{}");
        sentinel.result.get();
    }

    private int batches(Lane lane) {
        return CompletableFuture.supplyAsync(lane::batches, transport.loop::execute).join();
    }

    @Test
    void slowResponseExtendsTheTimeoutOfTheNextBatch() throws Exception {
        Call earlier = begin("renew", "a", 20, 60_000).get(19);
        var slow = receive(20);
        advance(1900);
        confirm(slow);
        earlier.result.get();
        begin("renew", "b", 20, 60_000);
        receive(20);
        advance(3500);
        assertEquals(1, batches(transport.renewals));
        advance(500);
        assertEquals("b", server.expect("renew").field("key"));
    }

    @Test
    void backlogDropsAcquiresThatWouldBeAnsweredTooLate() throws Exception {
        begin("acquire", "old", 500, 5000);
        var sent = receive(6 * 20);
        advance(1900);
        begin("acquire", "new", 300, 5000);
        confirm(sent.stream().filter(operation -> operation.http() == sent.get(0).http()).toList());
        assertEquals("new", server.expect("acquire").field("key"));
    }

    @Test
    void abandonedFullBatchKeepsItsPlaceUntilItIsOverdue() throws Exception {
        var abandoned = begin("acquire", "k", 20, 60_000);
        receive(20);
        abandoned.forEach(Call::abort);
        assertEquals(1, batches(transport.acquires));
        advance(2000);
        assertEquals(0, batches(transport.acquires));
    }

    @Test
    void renewalDoesNotWaitBehindReleases() throws Exception {
        begin("release", "k", 200, 60_000);
        receive(6 * 20);
        begin("renew", "held", 1, 60_000);
        assertEquals("held", server.expect("renew").field("key"));
    }

    @Test
    void unbatchedNodeGetsABoundedNumberOfRenewals() throws Exception {
        onLoop(() -> transport.nodes.preferred().fallback.refused(clock.get()));
        begin("renew", "k", Lane.MAX_SINGLES + 10, 60_000);
        var singles = receive(Lane.MAX_SINGLES);
        expectSentinel();
        confirm(singles.subList(0, 1));
        server.expect("renew");
        expectSentinel();
    }

    @Test
    void refusedRenewalPausesBeforeTheNextNode() throws Exception {
        hold(DEFAULTS);
        clock.addAndGet(10_000);
        server.expect("renew").respond(503, "{'code': 'unavailable', 'definite': false}");
        assertEquals("b", afterPause("renew").node());
        assertTrue(clock.get() >= 10_000 + Call.MIN_BACKOFF_MS / 2);
    }

    @Test
    void oldestAttemptOutlivesLaterOnes() throws Exception {
        Call call = begin("renew", "k", 1, 60_000).get(0);
        Exchange oldest = server.expect("renew");
        for (int retry = 0; retry < 5; retry++) {
            advance(2000);
            server.expect("renew");
        }
        oldest.respond(200, "{}");
        assertEquals(0, call.result.get().sent);
    }
}
