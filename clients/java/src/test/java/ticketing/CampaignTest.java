package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import org.junit.jupiter.api.Test;

class CampaignTest extends Fixture {
    @Test
    void deposedLeaderIsInterruptedAndCampaignsAgain() throws Exception {
        var leading = new CountDownLatch(1);
        var campaign = call(() -> {
            var terms = new ArrayList<Long>();
            client.campaign("k", DEFAULTS, ticket -> {
                terms.add(ticket.token());
                leading.countDown();
                Thread.sleep(ticket.token() == 7 ? Long.MAX_VALUE : 0);
            });
            return terms;
        });
        server.expect("acquire").refuse(429, "busy");
        server.expect("acquire").grant("7", 19);
        leading.await();
        server.expect("renew").refuse(409, "not_held");
        confirmRelease();
        server.expect("acquire").grant("9", 30);
        confirmRelease();
        assertEquals(List.of(7L, 9L), campaign.get());
    }

    @Test
    void interruptionEndsACampaignWhileADeposedLeaderStops() throws Exception {
        var leading = new CountDownLatch(1);
        var deposed = new CountDownLatch(1);
        var mayStop = new CompletableFuture<Void>();
        var campaign = call(() -> {
            client.campaign("k", DEFAULTS, ticket -> {
                try {
                    leading.countDown();
                    Thread.sleep(Long.MAX_VALUE);
                } finally {
                    deposed.countDown();
                    mayStop.join();
                }
            });
            return null;
        });
        server.expect("acquire").grant("7", 19);
        leading.await();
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

    @Test
    void failedLeaderStopsItsHelpersBeforeTheReleaseAndKeepsItsException() throws Exception {
        var failure = new IOException("disk full");
        var stopped = new CompletableFuture<Void>();
        var campaign = call(() -> {
            client.runAsLeader("k", DEFAULTS, ticket -> {
                ticket.lost().whenComplete((loss, release) -> stopped.complete(null));
                throw failure;
            });
            return null;
        });
        server.expect("acquire").grant("7", 30);
        var release = server.expect("release");
        assertTrue(stopped.isDone());
        release.respond(200, "{'released': true}");
        assertEquals(failure, failure(IOException.class, campaign));
    }

    @Test
    void closeWaitsForTheLeaderAndItsRelease() throws Exception {
        var leading = new CountDownLatch(1);
        var interrupted = new CountDownLatch(1);
        var mayStop = new CompletableFuture<Void>();
        var campaign = call(() -> {
            client.campaign("k", DEFAULTS, ticket -> {
                leading.countDown();
                assertThrows(InterruptedException.class, () -> Thread.sleep(Long.MAX_VALUE));
                interrupted.countDown();
                mayStop.join();
            });
            return null;
        });
        server.expect("acquire").grant("7", 30);
        leading.await();
        var closed = CompletableFuture.runAsync(client::close, task -> new Thread(task).start());
        interrupted.await();
        mayStop.complete(null);
        var release = server.expect("release");
        assertFalse(closed.isDone());
        release.respond(200, "{'released': true}");
        closed.get();
        failure(TicketingException.Closed.class, campaign);
    }
}
