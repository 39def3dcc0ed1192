package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.lang.reflect.Proxy;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Flow;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.logging.Logger;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

/** Work that returns before it has finished. */
class LazyWorkTest extends Fixture {
    private final CompletableFuture<String> future = new CompletableFuture<>();
    private final Flow.Publisher<String> publisher = subscriber -> { };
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

    @Test
    void scopedCallReturnsALazyResultUnchangedAndWarns() throws Exception {
        var warnings = new LinkedBlockingQueue<String>();
        Logger logger = Logger.getLogger("ticketing");
        logger.setFilter(entry -> {
            if (entry.getMessage().contains("runs without the lock")) {
                warnings.add(entry.getMessage());
            }
            return false;
        });
        try {
            for (Object lazy : List.of(new FutureTask<>(() -> "done"), Stream.generate(() -> 1), publisher)) {
                var pending = scope(DEFAULTS, returning(lazy));
                confirmRelease();
                assertSame(lazy, pending.get());
                assertTrue(warnings.take().contains(lazy.getClass().getName()));
            }
        } finally {
            logger.setFilter(null);
        }
    }

    @Test
    void minimalStageIsAResultLikeAnyOther() throws Exception {
        var finished = CompletableFuture.completedStage("done");
        var failed = CompletableFuture.failedStage(new IOException("disk full"));
        var unfinished = future.minimalCompletionStage();
        for (Object stage : List.of(finished, failed, unfinished)) {
            var pending = scope(DEFAULTS, returning(stage));
            confirmRelease();
            assertSame(stage, pending.get());
            assertEquals(stage == unfinished, LazyResults.mayBeUnfinished(stage));
        }
        var job = job(returning(finished));
        server.expect("advance").respond(200, "{'number': 1, 'token': 7, 'label': ''}");
        confirmRelease();
        assertSame(finished, job.get().value().orElseThrow());
        client.close(); // It waits for the warning, which another test would see.
    }

    @Test
    void resultThatCannotBeProbedIsReturned() throws Exception {
        for (Class<?> type : List.of(CompletionStage.class, Future.class)) {
            Object opaque = Proxy.newProxyInstance(null, new Class<?>[] {type}, (proxy, method, values) -> {
                throw new UnsupportedOperationException();
            });
            var pending = scope(DEFAULTS, returning(opaque));
            confirmRelease();
            assertSame(opaque, pending.get());
            assertTrue(LazyResults.mayBeUnfinished(opaque));
        }
        client.close(); // It waits for the warnings, which another test would see.
    }

    @Test
    void jobIsNotRecordedIfAFutureInItsCollectionOrStreamFails() throws Exception {
        var error = new IOException("disk full");
        future.completeExceptionally(error);
        for (Object futures : List.of(List.of("done", future), Stream.of(future))) {
            var pending = job(returning(futures));
            confirmRelease();
            assertSame(error, failure(CompletionException.class, pending).getCause());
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
    void failedFutureIsNotRecordedAndStaysTheResultOfAScopedCall() throws Exception {
        var error = new IOException("disk full");
        future.completeExceptionally(error);
        var job = job(returning(future));
        confirmRelease();
        assertSame(error, failure(CompletionException.class, job).getCause());
        var scoped = scope(DEFAULTS, returning(future));
        confirmRelease();
        assertSame(future, scoped.get());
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
    void streamIsEvaluatedUnderTheLock() throws Exception {
        var numbers = job(ticket -> IntStream.of(1).parallel()
                .mapToLong(number -> ticket.remaining().toMillis()));
        server.expect("advance").respond(200, "{'number': 1, 'token': 7, 'label': ''}");
        confirmRelease();
        LongStream loaded = numbers.get().value().orElseThrow();
        assertTrue(loaded.isParallel());
        assertEquals(29_950, loaded.sum());
        var job = job(ticket -> Stream.of("a").map(Integer::parseInt));
        confirmRelease();
        failure(NumberFormatException.class, job);
    }

    @Test
    void publisherIsRefused() throws Exception {
        var job = job(returning(publisher));
        confirmRelease();
        failure(IllegalArgumentException.class, job);
    }

    @Test
    void iteratorIsAnOrdinaryValue() throws Exception {
        var pending = scope(DEFAULTS, ticket -> List.of("row").iterator());
        confirmRelease();
        assertEquals("row", pending.get().next());
    }
}
