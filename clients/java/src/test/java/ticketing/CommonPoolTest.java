package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.util.ArrayList;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

/** Callers on the common pool, where a wait for a {@code CompletableFuture} can run queued tasks. */
class CommonPoolTest extends Fixture {
    private static final int PARALLELISM = ForkJoinPool.getCommonPoolParallelism();
    private static final Set<Thread.State> WAITING = Set.of(Thread.State.WAITING, Thread.State.TIMED_WAITING);
    private static final String NEW = "{'number': 0, 'token': 0, 'label': '', 'due': 0}";
    private static final String RECORDED = "{'number': 1, 'token': 7, 'label': '', 'due': 0}";

    private final CountDownLatch testEnded = new CountDownLatch(1);
    /** The pool's thread, for as long as it is in the call. */
    private volatile Thread worker;
    private volatile boolean hasRunInsideTheCall;

    /** Checks only after the call has ended, because an abandoned call would block the pool for good. */
    @AfterEach
    void freeThePoolAndCheckTheQueuedTask() {
        testEnded.countDown();
        assertFalse(hasRunInsideTheCall, "the caller's thread ran another task");
    }

    /** Unlike the pool's own futures, the result never runs the task on a thread that waits for it. */
    private static <T> Future<T> onPool(Callable<T> task) {
        var result = new FutureTask<>(task);
        ForkJoinPool.commonPool().execute(result);
        return result;
    }

    private void occupyAllThreadsButOne() throws InterruptedException {
        assertTrue(PARALLELISM > 1, "Java 17's CompletableFuture does not use a pool of one thread");
        for (int count = 1; count < PARALLELISM; count++) {
            var occupied = new CountDownLatch(1);
            onPool(() -> {
                occupied.countDown();
                testEnded.await();
                return null;
            });
            occupied.await();
        }
    }

    private <T> Future<T> callWithQueuedTask(Callable<T> task) throws InterruptedException {
        occupyAllThreadsButOne();
        return onPool(() -> {
            worker = Thread.currentThread();
            CompletableFuture.runAsync(() -> hasRunInsideTheCall = worker == Thread.currentThread());
            try {
                return task.call();
            } finally {
                worker = null;
            }
        });
    }

    private boolean isCallerWaiting() {
        Thread thread = worker;
        return thread != null && WAITING.contains(thread.getState());
    }

    private void respondOnceTheCallerWaits(String operation, String json) throws Exception {
        var request = server.expect(operation);
        await(this::isCallerWaiting);
        request.respond(200, json);
    }

    private void startJob() throws Exception {
        server.expect("acquire").grant("7", 30);
        server.expect("advance").respond(200, NEW);
    }

    private Object lead(CountDownLatch leading, CountDownLatch mayResign) throws InterruptedException {
        client.runAsLeader("k", DEFAULTS, ticket -> {
            leading.countDown();
            mayResign.await();
        });
        return null;
    }

    @Test
    void reportOfASuccessRunsNoQueuedTask() throws Exception {
        var job = callWithQueuedTask(() -> client.once("k", 1, new OnceOptions().atMostOnce(), ticket -> 1));
        startJob();
        server.expect("advance").respond(200, RECORDED);
        respondOnceTheCallerWaits("advance", RECORDED);
        respondOnceTheCallerWaits("release", "{'released': true}");
        assertEquals(OnceResult.Status.RAN, job.get().status());
    }

    @Test
    void reportOfAFailureRunsNoQueuedTask() throws Exception {
        var job = callWithQueuedTask(() -> client.once("k", 1, new OnceOptions(), ticket -> {
            throw new IOException("disk full");
        }));
        startJob();
        respondOnceTheCallerWaits("advance", NEW);
        confirmRelease();
        failure(IOException.class, job);
    }

    @Test
    void jobRunsItsOwnTaskWhileThePoolIsBusy() throws Exception {
        occupyAllThreadsButOne();
        Client.Work<Object, RuntimeException> work = ticket -> CompletableFuture.supplyAsync(() -> "done");
        var job = onPool(() -> {
            CompletableFuture.runAsync(() -> { });
            return client.once("k", 1, new OnceOptions(), work);
        });
        startJob();
        server.expect("advance").respond(200, RECORDED);
        confirmRelease();
        assertEquals(OnceResult.Status.RAN, job.get().status());
    }

    @Test
    void cancelRunsNoQueuedTask() throws Exception {
        var acquire = callWithQueuedTask(() -> client.acquire("k", DEFAULTS));
        server.expect("acquire");
        caller.execute(client::close);
        respondOnceTheCallerWaits("cancel", "{'cancelled': true}");
        failure(TicketingException.Closed.class, acquire);
    }

    @Test
    void interruptedCallRunsNoQueuedTask() throws Exception {
        var query = callWithQueuedTask(() -> client.holders("k"));
        server.expect("watch");
        worker.interrupt();
        failure(InterruptedException.class, query);
    }

    @Test
    void closeRunsNoQueuedTask() throws Exception {
        call(() -> client.acquire("k", DEFAULTS));
        server.expect("acquire");
        var closing = callWithQueuedTask(() -> {
            client.close();
            return null;
        });
        respondOnceTheCallerWaits("cancel", "{'cancelled': true}");
        closing.get();
    }

    @Test
    void waitForPendingWarningsRunsNoQueuedTask() throws Exception {
        var logs = new PendingLogs();
        Runnable warning = logs.track(() -> { });
        var waiting = callWithQueuedTask(() -> {
            logs.await();
            return null;
        });
        // The wait has a time limit, so it may have ended before this thread sees it.
        await(() -> isCallerWaiting() || waiting.isDone());
        warning.run();
        waiting.get();
    }

    @Test
    void queuedTaskRunsDuringATermWhileThePoolIsBusy() throws Exception {
        occupyAllThreadsButOne();
        var leading = new CountDownLatch(1);
        var mayResign = new CountDownLatch(1);
        var taskRan = new CountDownLatch(1);
        var campaign = onPool(() -> {
            CompletableFuture.runAsync(taskRan::countDown);
            return lead(leading, mayResign);
        });
        server.expect("acquire").grant("7", 30);
        leading.await();
        taskRan.await();
        mayResign.countDown();
        confirmRelease();
        campaign.get();
    }

    @Test
    void otherTasksRunWhileEveryThreadServesATerm() throws Exception {
        var resignations = new ArrayList<CountDownLatch>();
        for (int count = 0; count < PARALLELISM; count++) {
            var leading = new CountDownLatch(1);
            var mayResign = new CountDownLatch(1);
            resignations.add(mayResign);
            onPool(() -> lead(leading, mayResign));
            server.expect("acquire").grant("7", 30);
            leading.await();
        }
        assertEquals("done", onPool(() -> "done").get());
        for (var mayResign : resignations) {
            mayResign.countDown();
            confirmRelease();
        }
    }
}
