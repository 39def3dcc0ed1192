package ticketing;

import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Flow;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.stream.IntStream;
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

    @Test
    void scopedCallHoldsTheLockUntilItsFutureIsDone() throws Exception {
        var task = new FutureTask<>(() -> "done");
        var pending = scope(DEFAULTS, returning(task));
        renew(working.get());
        task.run();
        confirmRelease();
        assertSame(task, pending.get());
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
    void lossWaitsForTheFutureAndCarriesItsFailure() throws Exception {
        var error = new IOException("stopped");
        var pending = scope(DEFAULTS.maxHold(ofSeconds(1)), returning(future));
        working.get().lost().thenRun(() -> future.completeExceptionally(error));
        clock.addAndGet(1000);
        confirmRelease();
        assertSame(error, failure(TicketingException.Lost.class, pending).getCause());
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
        var objects = scope(DEFAULTS, ticket -> Stream.of(ticket).map(held -> held.remaining().isZero()));
        confirmRelease();
        assertFalse(objects.get().findFirst().orElseThrow());
        var numbers = scope(DEFAULTS, ticket -> IntStream.of(1).parallel()
                .mapToLong(number -> ticket.remaining().toMillis()));
        confirmRelease();
        assertTrue(numbers.get().isParallel());
        assertEquals(29_950, numbers.get().sum());
        var job = job(ticket -> Stream.of("a").map(Integer::parseInt));
        confirmRelease();
        failure(NumberFormatException.class, job);
    }

    @Test
    void publisherIsRefused() throws Exception {
        Flow.Publisher<String> publisher = subscriber -> { };
        var job = job(returning(publisher));
        confirmRelease();
        failure(IllegalArgumentException.class, job);
        var scoped = scope(DEFAULTS, returning(publisher));
        confirmRelease();
        failure(IllegalArgumentException.class, scoped);
    }

    @Test
    void iteratorIsAnOrdinaryValue() throws Exception {
        var pending = scope(DEFAULTS, ticket -> List.of("row").iterator());
        confirmRelease();
        assertEquals("row", pending.get().next());
    }

    @Test
    void recordingContinuesAfterNotFound() throws Exception {
        var pending = job(ticket -> "done");
        for (int count = 0; count < 3; count++) {
            afterPause("advance").refuse(404, "not_found");
        }
        afterPause("advance").respond(200, "{'number': 1, 'token': 7, 'label': ''}");
        confirmRelease();
        assertEquals(OnceResult.Status.RAN, pending.get().status());
    }
}
