package ticketing;

import static java.time.Duration.ofMillis;
import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/** A grant of 30 s at time 0 is valid until 29,950 ms, and the default grace is 3 s. */
class GraceTest extends Fixture {
    private static final String NOT_RELEASED = "{'released': false}";

    private final CompletableFuture<Ticket> working = new CompletableFuture<>();
    private final CompletableFuture<Void> interrupted = new CompletableFuture<>();
    private final Semaphore mayStop = new Semaphore(0);
    private volatile boolean isRolledBack;

    /** Works until it may stop. After an interruption it rolls back, which another would cut short. */
    private String work(Ticket ticket) throws InterruptedException {
        working.complete(ticket);
        try {
            mayStop.acquire();
        } catch (InterruptedException e) {
            interrupted.complete(null);
            mayStop.acquire();
            isRolledBack = true;
        }
        return "done";
    }

    private Future<String> start(LockOptions options) throws Exception {
        var pending = call(() -> client.withLock("k", options, this::work));
        server.expect("acquire").grant("7", (int) options.leaseSeconds);
        working.get();
        return pending;
    }

    @Test
    void renewalIsRepeatedBeforeTheSignalAndDuringTheGrace() throws Exception {
        start(DEFAULTS);
        clock.set(26_000);
        server.expect("renew");
        // Half of the time until the signal has passed, and then half of the grace.
        for (long time : List.of(26_475L, 26_950L, 28_450L)) {
            clock.set(time);
            server.expect("renew");
        }
    }

    /** Advances to just before a time, where the renewal goes unanswered, and then to it. */
    private MockServer.Exchange expectSignalAt(long time) throws Exception {
        var lost = working.get().lost();
        clock.set(time - 1);
        var renewal = server.expect("renew");
        assertFalse(lost.isDone() || interrupted.isDone());
        clock.set(time);
        interrupted.get();
        assertEquals(Loss.EXPIRED, lost.get());
        return renewal;
    }

    private void stopAndRelease() throws Exception {
        mayStop.release();
        confirmReleaseAfterRenewals();
    }

    /** A jump of the clock can repeat an unanswered renewal before the client notices the end. */
    private void confirmReleaseAfterRenewals() throws Exception {
        var request = server.next();
        while (request.operation().equals("renew")) {
            request.respondIfOpen(429, "{'code': 'busy', 'definite': true}");
            request = server.next();
        }
        assertEquals("release", request.operation());
        request.respond(200, "{'released': true}");
    }

    private void answerAdvance(long number) throws Exception {
        server.expect("advance").respond(200, "{'number': " + number + ", 'token': 7, 'label': ''}");
    }

    @Test
    void invalidGraceSendsNothing() throws Exception {
        LockOptions grace = DEFAULTS.grace(ofSeconds(0));
        for (Executable invalid : List.<Executable>of(
                () -> DEFAULTS.grace(ofMillis(-1)),
                () -> client.withLock("k", DEFAULTS.grace(ofMillis(15_001)), this::work),
                () -> client.withLock("k", DEFAULTS.grace(ofSeconds(Long.MAX_VALUE)), this::work),
                () -> client.runAsLeader("k", DEFAULTS.grace(ofSeconds(2)).lease(ofSeconds(3)), this::work),
                () -> client.acquire("k", grace),
                () -> client.tryAcquire("k", grace),
                () -> client.lock("k", grace))) {
            assertThrows(IllegalArgumentException.class, invalid);
        }
        expectSilence();
    }

    @Test
    void signalIsFinalButTheTicketRenewsUntilTheWorkEnds() throws Exception {
        var pending = start(DEFAULTS);
        var renewal = expectSignalAt(26_950);
        Ticket ticket = working.get();
        assertEquals(Optional.empty(), ticket.loss());
        assertEquals(ofSeconds(3), ticket.remaining());
        renewal.grant("7", 30);
        await(() -> ticket.remaining().toMillis() > 3000);
        renew(ticket);
        stopAndRelease();
        var lost = failure(TicketingException.Lost.class, pending);
        assertEquals("lock lost: EXPIRED (no renewal was confirmed in time)", lost.getMessage());
    }

    @Test
    void defaultGraceIsAtMostFiveSeconds() throws Exception {
        start(DEFAULTS.lease(ofSeconds(100)));
        expectSignalAt(94_950);
    }

    @Test
    void renewalMovesTheSignal() throws Exception {
        start(DEFAULTS.grace(ofSeconds(15)));
        renew(working.get());
        expectSignalAt(24_950);
    }

    @Test
    void zeroGraceSignalsAtTheEndOfTheValidity() throws Exception {
        start(DEFAULTS.grace(ofSeconds(0)));
        expectSignalAt(29_950);
        assertEquals(Optional.of(Loss.EXPIRED), working.get().loss());
    }

    @Test
    void graceShrinksToKeepTheBudgetWhole() throws Exception {
        start(DEFAULTS.minWorkBudget(ofSeconds(29)));
        expectSignalAt(29_000);
    }

    @Test
    void expiryDoesNotInterruptTheRollback() throws Exception {
        var pending = start(DEFAULTS);
        expectSignalAt(26_950);
        clock.set(29_950);
        assertEquals(Optional.of(Loss.EXPIRED), working.get().loss());
        stopAndRelease();
        failure(TicketingException.Lost.class, pending);
        assertTrue(isRolledBack);
    }

    @Test
    void lateGrantIsRenewedBeforeTheWorkStarts() throws Exception {
        call(() -> client.withLock("k", DEFAULTS.minWorkBudget(ofSeconds(20)), this::work));
        server.expect("acquire").grant("7", 22);
        var renewal = server.expect("renew");
        assertFalse(working.isDone());
        renewal.grant("7", 30);
        assertEquals(ofMillis(29_950), working.get().remaining());
    }

    @Test
    void unansweredFirstRenewalLeavesTheBudget() throws Exception {
        call(() -> client.withLock("k", DEFAULTS.minWorkBudget(ofSeconds(20)), this::work));
        server.expect("acquire").grant("7", 22);
        server.expect("renew");
        assertFalse(working.isDone());
        clock.set(975);
        assertEquals(ofMillis(20_975), working.get().remaining());
    }

    @Test
    void grantThatBarelyMeetsTheBudgetIsNotRiskedForTheGrace() throws Exception {
        call(() -> client.withLock("k", DEFAULTS.minWorkBudget(ofMillis(21_945)), this::work));
        server.expect("acquire").grant("7", 22);
        await(() -> working.isDone() || server.hasRequest());
        assertFalse(server.hasRequest());
    }

    @Test
    void workThatWouldBeSignalledIsNotStarted() throws Exception {
        var pending = call(() -> client.withLock("k", DEFAULTS, this::work));
        server.expect("acquire").grant("7", 2);
        server.expect("renew");
        clock.set(975);
        confirmReleaseAfterRenewals();
        failure(TicketingException.Lost.class, pending);
        assertFalse(working.isDone());
    }

    @Test
    void graceDoesNotShortenTheMaximumHold() throws Exception {
        var pending = start(DEFAULTS.maxHold(ofSeconds(29)));
        clock.set(10_000);
        server.expect("renew").grant("7", 30);
        Ticket ticket = working.get();
        await(() -> ticket.validUntil() == 39_950);
        clock.set(28_999);
        assertEquals(Optional.empty(), working.get().signal());
        clock.set(29_000);
        interrupted.get();
        stopAndRelease();
        assertEquals(Loss.MAX_HOLD, failure(TicketingException.Lost.class, pending).reason());
    }

    @Test
    void signalledJobIsNotRecorded() throws Exception {
        var pending = call(() -> client.once("k", 1, new OnceOptions(), this::work));
        server.expect("acquire").grant("7", 30);
        answerAdvance(0);
        expectSignalAt(26_950);
        stopAndRelease();
        failure(TicketingException.Unrecorded.class, pending);
    }

    @Test
    void recordingMayUseTheGrace() throws Exception {
        var options = new OnceOptions(DEFAULTS.lease(ofSeconds(2)).grace(ofSeconds(1)));
        var pending = call(() -> client.once("k", 1, options, working::complete));
        server.expect("acquire").grant("7", 2);
        answerAdvance(0);
        var record = server.expect("advance");
        var lost = working.get().lost();
        clock.set(1900);
        server.expect("renew");
        assertFalse(lost.isDone());
        record.respond(200, "{'number': 1, 'token': 7, 'label': ''}");
        confirmRelease();
        assertEquals(OnceResult.Status.RAN, pending.get().status());
    }

    @Test
    void signalledLeaderFinishesItsRollbackWhenTheCampaignIsInterrupted() throws Exception {
        Thread thread = call(Thread::currentThread).get();
        var campaign = call(() -> {
            client.runAsLeader("k", DEFAULTS, this::work);
            return null;
        });
        server.expect("acquire").grant("7", 30);
        expectSignalAt(26_950);
        thread.interrupt();
        await(() -> List.of(thread.getStackTrace()).toString().contains("CompletableFuture.join"));
        stopAndRelease();
        failure(InterruptedException.class, campaign);
        assertTrue(isRolledBack);
    }

    @Test
    void signalledLeaderQueuesAgain() throws Exception {
        call(() -> {
            client.runAsLeader("k", DEFAULTS, this::work);
            return null;
        });
        server.expect("acquire").grant("7", 30);
        expectSignalAt(26_950);
        stopAndRelease();
        server.expect("acquire");
    }

    @Test
    void releaseThatIsDelayedPastTheValidityIsNoLoss() throws Exception {
        var wrappers = new ArrayList<Callable<?>>();
        LockOptions options = DEFAULTS.lease(ofSeconds(1));
        wrappers.add(() -> client.withLock("k", options, ticket -> null));
        wrappers.add(() -> {
            client.acquire("k", options).close();
            return null;
        });
        wrappers.add(() -> {
            var lock = client.lock("k", options);
            lock.lock();
            lock.unlock();
            return null;
        });
        wrappers.add(() -> {
            client.runAsLeader("k", options, ticket -> { });
            return null;
        });
        for (Callable<?> wrapper : wrappers) {
            var pending = call(wrapper);
            answerReleaseAfter(950);
            pending.get();
        }
        var explicit = call(() -> client.acquire("k", options).release());
        answerReleaseAfter(950);
        assertEquals(Ticket.Release.NOT_HELD, explicit.get());
        var early = call(wrappers.get(0));
        answerReleaseAfter(949);
        assertEquals(Loss.NOT_HELD, failure(TicketingException.Lost.class, early).reason());
    }

    private void answerReleaseAfter(long delay) throws IOException, InterruptedException {
        server.expect("acquire").grant("7", 1);
        var release = server.expect("release");
        clock.addAndGet(delay);
        release.respond(200, NOT_RELEASED);
    }
}
