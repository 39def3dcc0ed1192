package ticketing;

import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.function.LongSupplier;
import java.util.function.Predicate;

/** The state that a client shares with its acquires and tickets. */
final class Session {
    final Transport transport;
    final long pollSeconds;
    /** Runs only short tasks of this library. Its thread exits when it is idle. */
    final ScheduledThreadPoolExecutor timer = new ScheduledThreadPoolExecutor(1, Transport::daemon);
    private final Set<Runnable> closeActions = ConcurrentHashMap.newKeySet();
    private final Set<CompletableFuture<?>> pending = ConcurrentHashMap.newKeySet();
    private volatile boolean isClosed;

    /** The result of a release or cancel. The reply is null unless it succeeded. */
    record Settled(Reply reply, boolean inDoubt, String failure) { }

    Session(Config config, LongSupplier clock) {
        transport = new Transport(config, clock);
        pollSeconds = config.pollSeconds;
        timer.setRemoveOnCancelPolicy(true);
        timer.setKeepAliveTime(10, TimeUnit.SECONDS);
        timer.allowCoreThreadTimeOut(true);
    }

    void checkOpen() {
        if (isClosed) {
            throw new TicketingException.Closed();
        }
    }

    /** Runs an idempotent action when the client closes, or immediately if it has. */
    void onClose(Runnable action) {
        closeActions.add(action);
        if (isClosed) {
            action.run();
        }
    }

    void removeOnClose(Runnable action) {
        closeActions.remove(action);
    }

    /** Makes {@link #close} wait for a task. */
    <T> CompletableFuture<T> track(CompletableFuture<T> task) {
        pending.add(task);
        task.whenComplete((result, error) -> pending.remove(task));
        return task;
    }

    /** Runs a call that ends when the client closes. */
    Reply run(Call call, long deadline) throws InterruptedException {
        Runnable abort = call::abort;
        onClose(abort);
        try {
            return call.run(deadline);
        } finally {
            removeOnClose(abort);
        }
    }

    /** Sends a release or cancel from another thread, so that the caller's interruption does not stop it. */
    CompletableFuture<Settled> settle(
            String operation, Map<String, Object> body, Predicate<Reply> isComplete) {
        var copy = new Call.Copy(body, Call.RESPONSE_TIMEOUT_MS);
        var request = new Call.Request(operation, isRetry -> copy, isComplete, Call::unlessBusy);
        var call = new Call(transport, request);
        return track(CompletableFuture.supplyAsync(() -> {
            try {
                Reply reply = call.run(transport.now() + Call.SETTLE_TIMEOUT_MS);
                return reply != null && reply.code != null
                        ? new Settled(null, call.inDoubt(), reply.message())
                        : new Settled(reply, call.inDoubt(), call.lastFailure);
            } catch (InterruptedException e) {
                return new Settled(null, true, "interrupted");
            }
        }, transport.threads));
    }

    void close() {
        isClosed = true;
        closeActions.forEach(Runnable::run);
        // The first round waits for the acquires, and the second for the cancels that they started.
        for (int round = 0; round < 2; round++) {
            CompletableFuture.allOf(pending.toArray(CompletableFuture<?>[]::new)).join();
        }
    }
}
