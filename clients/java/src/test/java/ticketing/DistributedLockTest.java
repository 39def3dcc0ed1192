package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;

class DistributedLockTest extends Fixture {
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
    void objectsForOneKeyAreTheSameLock() throws Exception {
        for (var options : List.of(DEFAULTS, DEFAULTS.limit(1), DEFAULTS.shared())) {
            var done = caller.submit(() -> {
                client.lock("k", options).lock();
                assertTrue(client.lock("k", options.label("inner")).tryLock());
                client.lock("k", options).unlock();
                client.lock("k", options).unlock();
                assertThrows(IllegalMonitorStateException.class, client.lock("k", options)::unlock);
            });
            server.expect("acquire").grant("7", 30);
            confirmRelease();
            done.get();
        }
    }

    @Test
    void sharedHoldsAndSlotsSatisfyNoOtherLock() throws Exception {
        for (var options : List.of(DEFAULTS.shared(), DEFAULTS.limit(2), DEFAULTS.limit(2), DEFAULTS)) {
            var taken = call(client.lock("k", options)::tryLock);
            server.expect("acquire").grant("7", 30);
            assertTrue(taken.get());
        }
    }

    @Test
    void semaphoreIsNotReentrant() throws Exception {
        var done = caller.submit(() -> {
            DistributedLock lock = client.lock("k", DEFAULTS.limit(2));
            lock.lock();
            assertTrue(assertThrows(IllegalStateException.class, lock::lock).getMessage().contains("ticket"));
            assertThrows(IllegalStateException.class, lock::tryLock);
            lock.unlock();
        });
        server.expect("acquire").grant("7", 30);
        confirmRelease();
        done.get();
    }

    @Test
    void holderIsNamedAfterItsProcessUnlessItHasALabel() throws Exception {
        var named = call(client.lock("named", DEFAULTS)::tryLock);
        var request = server.expect("acquire");
        assertTrue(request.field("label").endsWith(" pid " + ProcessHandle.current().pid()));
        request.grant("7", 30);
        assertTrue(named.get());
        assertEquals("", DEFAULTS.label("").labelled().label);
        assertEquals("?".repeat(100) + " pid 7", DefaultLabel.of("é".repeat(255), 7));
    }

    @Test
    void ticketThatWasReleasedDirectlyIsNotReentered() throws Exception {
        var done = caller.submit(() -> {
            DistributedLock lock = client.lock("k", DEFAULTS);
            lock.lock();
            lock.ticket().close();
            client.lock("k", DEFAULTS).lock();
            assertEquals(9, lock.ticket().token());
            lock.unlock();
        });
        for (String token : List.of("7", "9")) {
            server.expect("acquire").grant(token, 30);
            confirmRelease();
        }
        done.get();
    }

    @Test
    void lockOfADeadThreadIsLostButNotReleased() throws Exception {
        var task = new FutureTask<>(() -> {
            client.lock("k", DEFAULTS).lock();
            return client.lock("k", DEFAULTS).ticket();
        });
        Ticket ticket = grantToAThreadThatExits(task);
        clock.addAndGet(10_000);
        assertEquals(Loss.EXPIRED, ticket.lost().get());
        expectSilence();
    }

    @Test
    void plainTicketOutlivesItsThread() throws Exception {
        renew(grantToAThreadThatExits(new FutureTask<>(() -> client.acquire("k", DEFAULTS))));
    }

    private Ticket grantToAThreadThatExits(FutureTask<Ticket> task) throws Exception {
        var thread = new Thread(task);
        thread.start();
        server.expect("acquire").grant("7", 30);
        thread.join();
        return task.get();
    }

    @Test
    void interruptionDoesNotDisturbATry() throws Exception {
        var taken = call(() -> client.lock("k", DEFAULTS).tryLock() && Thread.interrupted());
        var request = server.expect("acquire");
        caller.shutdownNow();
        request.grant("7", 30);
        assertTrue(taken.get());
    }

    @Test
    void shortWaitLetsTheFirstTryFinish() throws Exception {
        var taken = call(() -> client.lock("k", DEFAULTS).tryLock(12, TimeUnit.MILLISECONDS));
        var request = server.expect("acquire");
        assertEquals("0", request.field("wait"));
        clock.addAndGet(1500);
        request.grant("7", 30);
        assertTrue(taken.get());
    }

    @Test
    void waitIsCancelledAtItsExactEnd() throws Exception {
        for (int millis : List.of(12, 1500)) {
            var taken = call(() -> client.lock("k", DEFAULTS).tryLock(millis, TimeUnit.MILLISECONDS));
            server.expect("acquire").respond(409, millis < 1000
                    ? "{'code': 'locked', 'definite': true}" : "{'code': 'still_waiting'}");
            var queued = server.expect("acquire");
            assertEquals(millis < 1000 ? "1" : "2", queued.field("wait"));
            clock.addAndGet(millis);
            var cancel = server.expect("cancel");
            assertEquals(queued.field("request_id"), cancel.field("request_id"));
            cancel.respond(200, "{'cancelled': 'waiter'}");
            assertFalse(taken.get());
        }
    }
}
