package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.lang.reflect.Proxy;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.ScheduledFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

/** Work that returns before it has finished. */
class LazyWorkTest extends Fixture {
    private final CompletableFuture<String> future = new CompletableFuture<>();
    private CompletableFuture<Ticket> working;

    private <T> Client.Work<T, RuntimeException> returning(T value) {
        working = new CompletableFuture<>();
        return ticket -> {
            working.complete(ticket);
            return value;
        };
    }

    private <T> Future<T> scope(LockOptions options, Client.Work<T, RuntimeException> work) throws Exception {
        var pending = call(() -> client.withLock("k", options, work));
        server.expect("acquire").grant("7", 30);
        return pending;
    }

    private <T> Future<OnceResult<T>> job(Client.Work<T, RuntimeException> work) throws Exception {
        var pending = call(() -> client.once("k", 1, new OnceOptions(), work));
        server.expect("acquire").grant("7", 30);
        server.expect("advance").respond(200, "{'number': 0, 'token': 0, 'label': ''}");
        return pending;
    }

    private String assertRefused(Supplier<?> result) throws Exception {
        var scoped = scope(DEFAULTS, returning(result.get()));
        confirmRelease();
        String message = failure(IllegalArgumentException.class, scoped).getMessage();
        assertTrue(message.contains("wrap it in an object"), message);
        var job = job(returning(result.get()));
        confirmRelease();
        assertEquals(message, failure(IllegalArgumentException.class, job).getMessage());
        return message;
    }

    /** Wraps a future as another library would. */
    private static Object hidingItsPeriod(ScheduledFuture<?> scheduled) {
        return Proxy.newProxyInstance(null, new Class<?>[] {ScheduledFuture.class},
                (proxy, method, values) -> method.invoke(scheduled, values));
    }

    @Test
    void scopedCallKeepsItsLockUntilItsFuturesAreDone() throws Exception {
        var task = new FutureTask<>(() -> "done");
        var futures = new ArrayList<Object>(List.of(task));
        futures.add(List.of(futures, new Object[] {null, future.minimalCompletionStage()}));
        var pending = scope(DEFAULTS, returning(futures));
        task.run();
        renew(working.get());
        future.complete("done");
        confirmRelease();
        assertSame(futures, pending.get());
    }

    @Test
    void lossReachesTheFuturesWorkAndFailsTheScopedCall() throws Exception {
        var pending = scope(DEFAULTS, returning(future));
        working.get().lost().thenRun(() -> future.complete("stopped early"));
        clock.addAndGet(10_000);
        server.expect("renew").refuse(409, "not_held");
        confirmRelease();
        failure(TicketingException.Lost.class, pending);
    }

    @Test
    void scheduledFutureIsRefusedAndCancelledUnlessItRunsOnce() throws Exception {
        var timer = Executors.newSingleThreadScheduledExecutor();
        try {
            var started = new ArrayList<ScheduledFuture<?>>();
            Supplier<ScheduledFuture<?>> periodic = () -> {
                started.add(timer.scheduleAtFixedRate(() -> { }, 1, 1, TimeUnit.HOURS));
                return started.get(started.size() - 1);
            };
            assertRefused(periodic);
            assertRefused(() -> List.of(hidingItsPeriod(periodic.get())));
            assertTrue(started.stream().allMatch(Future::isCancelled));

            var pending = scope(DEFAULTS, ticket -> timer.schedule(() -> "done", 50, TimeUnit.MILLISECONDS));
            confirmRelease();
            assertTrue(pending.get().isDone());

            Object finished = hidingItsPeriod(pending.get());
            var accepted = scope(DEFAULTS, returning(finished));
            confirmRelease();
            assertSame(finished, accepted.get());
        } finally {
            timer.shutdownNow();
        }
    }

    @Test
    void jobIsRecordedOnlyAfterItsNestedStage() throws Exception {
        var pending = job(returning(CompletableFuture.completedFuture(future.minimalCompletionStage())));
        renew(working.get());
        future.complete("done");
        server.expect("advance").respond(200, "{'number': 1, 'token': 7, 'label': ''}");
        confirmRelease();
        assertEquals(OnceResult.Status.RAN, pending.get().status());
    }

    @Test
    void failedFutureFailsAJobAndAScopedCall() throws Exception {
        var error = new IOException("disk full");
        future.completeExceptionally(error);
        var job = job(returning(future));
        confirmRelease();
        assertSame(error, failure(CompletionException.class, job).getCause());
        var scoped = scope(DEFAULTS, returning(future));
        confirmRelease();
        assertSame(error, failure(CompletionException.class, scoped).getCause());
    }

    @Test
    void interruptionReachesTheFuturesWorkAndKeepsTheLock() throws Exception {
        var pending = job(returning(future));
        var lost = working.get().lost();
        caller.shutdownNow();
        assertThrows(ExecutionException.class, lost::get);
        renew(working.get());
        future.complete("stopped early");
        confirmRelease();
        failure(InterruptedException.class, pending);
    }

    @Test
    void streamIsRefusedAndClosed() throws Exception {
        var closed = new AtomicInteger();
        String message = assertRefused(() -> Stream.generate(() -> 1).onClose(closed::incrementAndGet));
        assertTrue(message.contains("return a list"), message);
        assertEquals(2, closed.get());
    }

    @Test
    void streamThatFailsToCloseHidesNoRunningThread() throws Exception {
        Stream<?> stream = Stream.empty().onClose(() -> {
            throw new IllegalStateException();
        });
        var pending = scope(DEFAULTS, returning(List.of(stream, Thread.currentThread())));
        Throwable ofStream = failure(IllegalArgumentException.class, pending).getSuppressed()[0];
        assertEquals(IllegalStateException.class, ofStream.getSuppressed()[0].getClass());
        expectSilence();
    }

    @Test
    void callersOwnThreadIsNotUnfinishedWork() throws Exception {
        var pending = scope(DEFAULTS, ticket -> Thread.currentThread());
        confirmRelease();
        assertTrue(pending.get().isAlive());
    }

    @Test
    void futureMayContainItself() throws Exception {
        var cycle = new CompletableFuture<Object>();
        cycle.complete(List.of(cycle));
        var pending = scope(DEFAULTS, returning(cycle));
        confirmRelease();
        assertSame(cycle, pending.get());
    }
}
