package ticketing;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Predicate;
import java.util.stream.Collectors;

/** The state that a client shares with its acquires and tickets. */
final class Session {
    private static final int MAX_NAMED_KEYS = 3;

    final Host host;
    final Transport transport;
    final Loop loop;
    final long pollSeconds;
    /** Only callers use it. */
    final Set<Scope> scopes = ConcurrentHashMap.newKeySet();
    final Registry<Cancel> cancels = new Registry<>();
    /** The holds of the {@link DistributedLock} objects. */
    final ThreadLocal<Map<Object, DistributedLock.Hold>> holds = ThreadLocal.withInitial(HashMap::new);
    /** The tickets whose holds are renewing. */
    private final Registry<Ticket> tickets = new Registry<>();
    /** The calls that callers are waiting for. */
    private final Registry<Call> awaited = new Registry<>();
    private final Registry<CompletableFuture<?>> pending = new Registry<>();
    private final AtomicBoolean hasReportedKeys = new AtomicBoolean();
    private volatile boolean isClosed;

    /** The result of a release, cancel or report. It has a reply if it succeeded, or else a failure. */
    record Settled(Reply reply, boolean inDoubt, String failure) { }

    /** A cancel in flight. */
    record Cancel(List<String> keys, CompletableFuture<Settled> result) { }

    Session(Config config, Host host) {
        this.host = host;
        transport = new Transport(config, host);
        loop = transport.loop;
        pollSeconds = config.pollSeconds;
    }

    void checkOpen() {
        if (isClosed) {
            throw new TicketingException.Closed();
        }
    }

    /** Makes a ticket end when the client closes, or now if it has. The result removes the ticket. */
    Runnable add(Ticket ticket) {
        Runnable remove = tickets.add(ticket);
        if (isClosed) {
            ticket.endAtClose();
        }
        return remove;
    }

    /** Makes {@link #close} wait for a task. */
    <T> CompletableFuture<T> track(CompletableFuture<T> task) {
        pending.addUntil(task, task);
        return task;
    }

    /** Checks that a caller may still send a request, and sends it. */
    Call start(Call.Request request, long delayMs, long deadline, boolean isInterruptible)
            throws InterruptedException {
        checkOpen();
        if (isInterruptible && Thread.interrupted()) {
            throw new InterruptedException();
        }
        return new Call(transport, request, delayMs, deadline);
    }

    /** Waits for a call, which ends when the client closes. It has ended when this returns or throws. */
    Reply await(Call call, boolean isInterruptible) throws InterruptedException {
        Runnable remove = awaited.add(call);
        if (isClosed) {
            call.abort();
        }
        try {
            return await(call.result, isInterruptible);
        } catch (InterruptedException e) {
            call.abort();
            loop.wakeups.await(call.result, false);
            throw e;
        } finally {
            remove.run();
        }
    }

    /**
     * Waits for a result without running a fork-join pool's queued tasks, as {@link #get} would. Such a task
     * may need a lock that the caller has yet to release. The pool adds no thread during this wait.
     */
    <T> T await(CompletableFuture<T> future, boolean isInterruptible) throws InterruptedException {
        loop.wakeups.await(future, isInterruptible);
        return get(future, isInterruptible);
    }

    /** Waits for a result, and lets a fork-join pool run its other tasks meanwhile, also on this thread. */
    static <T> T get(CompletableFuture<T> future, boolean isInterruptible) throws InterruptedException {
        try {
            return isInterruptible ? future.get() : future.join();
        } catch (ExecutionException | CompletionException e) {
            throw (TicketingException) e.getCause();
        }
    }

    /** Like {@link #await(CompletableFuture, boolean)}, but an interruption stays pending. */
    <T> T join(CompletableFuture<T> future) {
        loop.wakeups.await(future, false);
        return future.join();
    }

    /** Sends a release, cancel or report, which neither an interruption nor closing stops. */
    CompletableFuture<Settled> settle(String operation, Fields body, Predicate<Reply> isComplete) {
        var payload = new Call.Payload(body, Call.RESPONSE_TIMEOUT_MS);
        var request = new Call.Request(operation, isRetry -> payload, isComplete, Call::unlessBusy);
        var call = new Call(transport, request, 0, loop.now() + Call.SETTLE_TIMEOUT_MS);
        return track(call.result.handle((reply, error) -> settled(call, reply, error)));
    }

    private static Settled settled(Call call, Reply reply, Throwable error) {
        if (reply == null) {
            String failure = error == null ? call.describeFailure() : error.getMessage();
            return new Settled(null, call.inDoubt(), failure);
        }
        if (reply.code != null) {
            return new Settled(null, call.inDoubt(), reply.message());
        }
        return new Settled(reply, call.inDoubt(), null);
    }

    void close() {
        long deadline = loop.now() + Call.SETTLE_TIMEOUT_MS;
        isClosed = true;
        // The tickets end first, so that a job whose call is aborted finds the reason in its ticket.
        tickets.entries().forEach(Ticket::endAtClose);
        awaited.entries().forEach(Call::abort);
        scopes.forEach(scope -> scope.awaitEnd(deadline));
        // The first round waits for the acquires, and the second for the cancels that they started.
        for (int round = 0; round < 2; round++) {
            join(CompletableFuture.allOf(pending.entries().toArray(CompletableFuture<?>[]::new)));
        }
        // No ticket starts from here on, so a later close has nothing new to report.
        if (!hasReportedKeys.getAndSet(true)) {
            warnOfHeldKeys();
        }
        transport.close();
    }

    private void warnOfHeldKeys() {
        List<String> keys = tickets.entries().stream().filter(Ticket::isRenewing)
                .flatMap(ticket -> ticket.keys().stream()).distinct().toList();
        if (keys.isEmpty()) {
            return;
        }
        String named = keys.stream().limit(MAX_NAMED_KEYS).map(TicketingException::quoted)
                .collect(Collectors.joining(", "));
        String rest = keys.size() > MAX_NAMED_KEYS ? " and " + (keys.size() - MAX_NAMED_KEYS) + " more" : "";
        transport.logOrPrint("the client has closed, but still holds " + named + rest
                + "; each lock renews until it is released, so release even a lost ticket");
    }
}
