package ticketing;

import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertLinesMatch;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.util.List;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;

/** When the client warns of an outage or a lost term, and when it stays quiet. */
class OutageTest extends WarningFixture {
    private static final String STILL_WAITING = "{'code': 'still_waiting', 'definite': false}";

    private final Semaphore leading = new Semaphore(0);

    private Future<Ticket> acquire() {
        return call(() -> client.acquire("k", DEFAULTS.waitFor(ofSeconds(60))));
    }

    private void confirmCancel() throws Exception {
        server.expect("cancel").respond(200, "{'cancelled': 'waiter'}");
    }

    @Test
    void outageIsLoggedOnceAMinuteAlthoughEachCallIsShort() throws Exception {
        for (long time : new long[] {0, 1999, 2000}) {
            failAt(time);
        }
        assertLinesMatch(List.of("retrying watch: .*first; .*at 2000 ms"), List.of(warnings.take()));
        failAt(61_999);
        failAt(62_000);
        assertLinesMatch(List.of("retrying watch: .*at 62000 ms"), allWarnings());
    }

    @Test
    void failedCancelCounts() throws Exception {
        failAt(0);
        setClock(2000);
        var pending = acquire();
        server.expect("acquire");
        pending.cancel(true);
        server.expect("cancel").respond(502, "<html>");
        server.expect("cancel").respond(502, "<html>");
        assertTrue(warnings.take().startsWith("retrying cancel: "));
    }

    @Test
    void neitherCancellationNorBusyCountsAsAFailure() throws Exception {
        Call cancelled = query();
        server.expect("watch");
        giveUp(cancelled);
        Call refused = query();
        server.expect("watch").refuse(429, "busy");
        awaitFailure(refused, "busy");
        giveUp(refused);
        failAt(2000);
        assertEquals(List.of(), allWarnings());
    }

    @Test
    void timeoutsOnAHeldKeyAreNotLogged() throws Exception {
        for (int count = 0; count < 5; count++) {
            var pending = call(() -> client.lock("k", DEFAULTS).tryLock(1500, TimeUnit.MILLISECONDS));
            server.expect("acquire").respond(409, STILL_WAITING);
            server.expect("acquire");
            setClock(clock.get() + 1500);
            confirmCancel();
            assertFalse(pending.get());
        }
        assertEquals(List.of(), allWarnings());
    }

    @Test
    void shortOutagesWithAResponseBetweenThemAreNotLogged() throws Exception {
        failAt(0);
        failAt(1900);
        expectSilence();
        failAt(2000);
        failAt(3900);
        assertEquals(List.of(), allWarnings());
    }

    @Test
    void shortOutagesWithOverAMinuteBetweenThemAreNotLogged() throws Exception {
        for (long time : new long[] {0, 1900, 62_000, 63_900}) {
            failAt(time);
        }
        assertEquals(List.of(), allWarnings());
    }

    @Test
    void stillWaitingEndsAnOutage() throws Exception {
        failAt(0);
        var pending = acquire();
        server.expect("acquire").respond(409, STILL_WAITING);
        var poll = server.expect("acquire");
        failAt(2000);
        poll.refuse(409, "locked");
        failure(TicketingException.Locked.class, pending);
        assertEquals(List.of(), allWarnings());
    }

    @Test
    void renewalThatKeepsGettingBusyIsLogged() throws Exception {
        Ticket ticket = hold(DEFAULTS);
        setClock(10_000);
        server.expect("renew").refuse(429, "busy");
        var second = afterPause("renew");
        setClock(Math.max(clock.get(), 11_990));
        second.refuse(429, "busy");
        afterPause("renew");
        var release = call(ticket::release);
        confirmRelease();
        release.get();
        assertLinesMatch(List.of("retrying renew: .*busy.*"), allWarnings());
    }

    @Test
    void warningNamesASilentSurvivorThatIsListedLast() throws Exception {
        connect(deadUrl(), deadUrl(), url("survivor"));
        for (long time = 500; time <= 2000; time += 500) {
            var pending = acquire();
            server.expect("acquire");
            setClock(time);
            pending.cancel(true);
            server.expect("cancel");
        }
        setClock(2500);
        String warning = warnings.take();
        assertTrue(warning.contains("/survivor: no response") && warning.contains(SILENCE_HINT), warning);
    }

    @Test
    void callThatHasNotTriedEveryAddressDoesNotWarn() throws Exception {
        failAt(0);
        setClock(3000);
        Call call = query();
        server.expect("watch").respond(502, "<html>");
        server.expect("watch");
        giveUp(call);
        assertEquals(List.of(), allWarnings());
    }

    /** The leader resigns with token 9. Otherwise it waits to be deposed, and then fails with token 8. */
    private Future<?> campaign(LockOptions options) {
        return campaign("k", options);
    }

    private Future<?> campaign(String key, LockOptions options) {
        return call(() -> {
            client.runAsLeader(key, options, ticket -> {
                if (ticket.token() == 9) {
                    return;
                }
                leading.release();
                try {
                    Thread.sleep(Long.MAX_VALUE);
                } catch (InterruptedException e) {
                    if (ticket.token() == 8) {
                        throw new IOException("disk full", e);
                    }
                }
            });
            return null;
        });
    }

    /** Grants a term whose first renewal is due immediately, and refuses that. */
    private void revokeTerm(String token) throws Exception {
        server.expect("acquire").grant(token, 19);
        leading.acquire();
        server.expect("renew").refuse(409, "not_held");
        confirmRelease();
    }

    private void resign(Future<?> campaign) throws Exception {
        server.expect("acquire").grant("9", 30);
        confirmRelease();
        campaign.get();
    }

    @Test
    void lostTermHasItsOwnLimitOfOneWarningAMinute() throws Exception {
        failAt(0);
        failAt(2000);
        assertTrue(warnings.take().startsWith("retrying watch"));
        var campaign = campaign(DEFAULTS);
        server.expect("acquire").grant("7", 30);
        leading.acquire();
        setClock(32_000);
        confirmRelease();
        assertTrue(warnings.take().startsWith("retrying campaign: lock lost: EXPIRED"));
        revokeTerm("7");
        server.expect("acquire").grant("7", 30);
        leading.acquire();
        setClock(92_000);
        confirmRelease();
        resign(campaign);
        assertLinesMatch(List.of("retrying campaign: lock lost: EXPIRED.*"), allWarnings());
    }

    @Test
    void failureOfADeposedLeaderIsAlwaysLoggedInPlaceOfTheLoss() throws Exception {
        var campaign = campaign(DEFAULTS);
        for (String token : List.of("8", "8", "7")) {
            revokeTerm(token);
        }
        resign(campaign);
        String failed = "a deposed leader failed (key \"k\")";
        String lost = "retrying campaign: lock lost: NOT_HELD (key \"k\")";
        assertEquals(List.of(failed, failed, lost), allWarnings());
    }

    @Test
    void lostTermsOfAllKeysShareALimitAndNameTheirKey() throws Exception {
        for (String key : List.of("a=\"\033\233", "b")) {
            var campaign = campaign(key, DEFAULTS);
            revokeTerm("7");
            resign(campaign);
        }
        String lost = "retrying campaign: lock lost: NOT_HELD (key \"a=\\\"\\u001b?\")";
        assertEquals(List.of(lost), allWarnings());
    }

    @Test
    void candidateWhoseWaitEndsPausesWithoutAWarning() throws Exception {
        var campaign = campaign(DEFAULTS);
        var acquire = server.expect("acquire");
        long refusedAt = System.nanoTime();
        acquire.refuse(409, "locked");
        resign(campaign);
        assertTrue(System.nanoTime() - refusedAt >= TimeUnit.SECONDS.toNanos(1));
        assertEquals(List.of(), allWarnings());
    }

    @Test
    void candidateThatABusyServerRefusesIsLogged() throws Exception {
        var campaign = campaign(DEFAULTS);
        server.expect("acquire").refuse(429, "busy");
        resign(campaign);
        assertLinesMatch(List.of("retrying campaign: busy.*"), allWarnings());
    }

    @Test
    void candidateWhoseWaitEndsInAnOutageIsLogged() throws Exception {
        var campaign = campaign(DEFAULTS);
        server.expect("acquire");
        setClock(LockOptions.MAX_WAIT.toMillis() + Call.SETTLE_TIMEOUT_MS);
        confirmCancel();
        resign(campaign);
        assertLinesMatch(List.of("retrying .*no response.*"), allWarnings());
    }

    @Test
    void termThatReachesItsMaximumHoldIsNotLogged() throws Exception {
        var campaign = campaign(DEFAULTS.maxHold(ofSeconds(1)));
        server.expect("acquire").grant("7", 30);
        leading.acquire();
        setClock(1000);
        confirmRelease();
        resign(campaign);
        assertEquals(List.of(), allWarnings());
    }
}
