package ticketing;

import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.locks.LockSupport;
import java.util.logging.Logger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import ticketing.MockServer.Exchange;

/** Proxies that deny a route. The status 0 stands for a closed connection. */
class FallbackTest extends Fixture {
    private final Logger logger = Logger.getLogger("ticketing");
    private final BlockingQueue<String> warnings = new LinkedBlockingQueue<>();

    @BeforeEach
    void captureWarnings() {
        logger.setFilter(entry -> {
            if (entry.getMessage().contains(server.port() + "/a") && entry.getMessage().contains("proxy")) {
                warnings.add(entry.getMessage());
            }
            return false;
        });
    }

    @AfterEach
    void restoreLogger() {
        logger.setFilter(null);
    }

    private void useOneNode() {
        client = new Client(new Config().urls(server.config().urls.get(0)), clock::get);
    }

    private Future<Ticket> acquire() {
        return call(() -> client.acquire("k", DEFAULTS.waitFor(ofSeconds(60))));
    }

    private Exchange denyBatch(int status, String body) throws Exception {
        Exchange batch = afterPause("acquire");
        assertNotNull(batch.results());
        deny(batch, status, body);
        return batch;
    }

    private static void deny(Exchange request, int status, String body) throws IOException {
        if (status == 0) {
            request.http().close();
        } else {
            request.respondToAll(status, body);
        }
    }

    private Exchange expectSingle() throws InterruptedException {
        Exchange single = server.expect("acquire");
        assertNull(single.results());
        return single;
    }

    private void finish(Exchange request, Future<Ticket> pending) throws IOException {
        request.refuse(409, "locked");
        failure(TicketingException.Locked.class, pending);
    }

    @Test
    void refusalThatIsNotTheApisFallsBackImmediately() throws Exception {
        for (int status : List.of(403, 401, 302, 400, 501)) {
            for (String body : List.of("<html>", "{'code': 403, 'message': 'denied'}")) {
                useOneNode();
                var pending = acquire();
                Exchange batch = denyBatch(status, body);
                Exchange single = expectSingle();
                assertEquals(batch.field("request_id"), single.field("request_id"));
                finish(single, pending);
                assertTrue(warnings.take().contains("/v1/batch with HTTP status " + status));
                pending = acquire();
                finish(expectSingle(), pending);
            }
        }
    }

    @Test
    void ambiguousFailureIsARefusalIfAnotherRouteWorks() throws Exception {
        for (int status : List.of(503, 200, 429, 0)) {
            useOneNode();
            var pending = acquire();
            denyBatch(status, "<html>");
            denyBatch(status, "<html>");
            finish(expectSingle(), pending);
            pending = acquire();
            denyBatch(status, "<html>");
            finish(expectSingle(), pending);
            assertTrue(warnings.take().contains("/v1/batch"));
            pending = acquire();
            finish(expectSingle(), pending);
        }
    }

    /** Fails two batches, and then lets the API respond on another route. */
    private void raiseSuspicion() throws Exception {
        useOneNode();
        var pending = acquire();
        denyBatch(503, "<html>");
        denyBatch(503, "<html>");
        finish(expectSingle(), pending);
    }

    @Test
    void oneFailureRenewsAnAmbiguousRefusal() throws Exception {
        raiseSuspicion();
        for (int minute = 0; minute < 2; minute++) {
            var pending = acquire();
            denyBatch(503, "<html>");
            Exchange next = afterPause("acquire");
            assertNull(next.results());
            finish(next, pending);
            clock.addAndGet(60_000);
        }
    }

    @Test
    void batchThatSucceedsClearsTheSuspicionOfAnEarlierOne() throws Exception {
        raiseSuspicion();
        acquire();
        Exchange early = server.expect("acquire");
        var other = new FutureTask<>(() -> client.acquire("other", DEFAULTS.waitFor(ofSeconds(60))));
        Transport.daemon(other).start();
        clock.addAndGet(Lane.STALL_TIMEOUT_MS);
        finish(server.expect("acquire"), other);
        deny(early, 503, "<html>");
        assertNotNull(afterPause("acquire").results());
    }

    @Test
    void outageDoesNotEndBatching() throws Exception {
        useOneNode();
        var pending = acquire();
        denyBatch(503, "<html>");
        denyBatch(503, "<html>");
        deny(expectSingle(), 503, "<html>");
        denyBatch(503, "<html>");
        finish(expectSingle(), pending);
        for (int round = 0; round < 2; round++) {
            pending = acquire();
            if (round == 1) {
                denyBatch(503, "<html>");
            }
            Exchange batch = afterPause("acquire");
            assertNotNull(batch.results());
            finish(batch, pending);
        }
        assertTrue(warnings.isEmpty());
    }

    @Test
    void errorNamesTheDeniedRoute() throws Exception {
        var pending = call(() -> client.holders("k"));
        server.expect("watch").respond(403, "<html>");
        server.expect("watch").respond(403, "<html>");
        while (!pending.isDone()) {
            clock.addAndGet(5000);
            Thread.sleep(10);
        }
        String message = failure(TicketingException.Unavailable.class, pending).getMessage();
        assertTrue(message.contains("/v1/watch"), message);
    }

    @Test
    void warningReachesASlowLoggerBeforeTheClientHasClosed() throws Exception {
        var capture = logger.getFilter();
        logger.setFilter(entry -> {
            LockSupport.parkNanos(200_000_000);
            return capture.isLoggable(entry);
        });
        var pending = acquire();
        denyBatch(403, "<html>");
        finish(expectSingle(), pending);
        client.close();
        assertEquals(1, warnings.size());
    }
}
