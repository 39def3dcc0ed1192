package ticketing;

import java.util.ArrayDeque;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import java.util.function.Predicate;

/**
 * Repeats a request on one node after another. A copy that times out stays in flight beside the next one, so
 * neither a frozen node nor a slow cluster defeats the request.
 */
final class Call {
    /** Counted from when a response is due. */
    static final long RESPONSE_TIMEOUT_MS = 2000;
    /** For a release or cancel, and for an acquire after its wait. */
    static final long SETTLE_TIMEOUT_MS = 5000;
    static final long MIN_BACKOFF_MS = 60;
    static final long NEVER = Long.MAX_VALUE;
    private static final long MAX_BACKOFF_MS = 500;
    private static final int MAX_COPIES = 4;

    /** The body of a copy, and the time after which to try another node. */
    record Copy(Map<String, Object> body, long timeoutMs) { }

    /**
     * An operation that is safe to repeat on any node.
     *
     * @param build makes a copy, given whether it is a retry
     * @param isComplete tests that a 200 response has the required fields
     * @param isFinal tests whether the code of a definite error ends the request
     */
    record Request(String operation, Function<Boolean, Copy> build, Predicate<Reply> isComplete,
            Predicate<String> isFinal) { }

    private record Result(int number, int node, Transport.Response response) { }

    private static final Result ABORTED = new Result(0, 0, null);

    String lastFailure = "no response";
    private final Transport transport;
    private final Request request;
    private final BlockingQueue<Result> results = new LinkedBlockingQueue<>();
    private volatile boolean isAborted;
    /** A 401 that would be final if no rotation could be in progress. */
    private Reply refusal;
    /** Guarded by this object, like the next field. */
    private int copiesInDoubt;
    private boolean hasReturned;

    Call(Transport transport, Request request) {
        this.transport = transport;
        this.request = request;
    }

    static boolean unlessBusy(String code) {
        return !code.equals("busy");
    }

    /** Makes {@link #run} return. Any thread may call it. */
    void abort() {
        isAborted = true;
        results.add(ABORTED);
    }

    /** Returns true if a copy without a reply may have been executed. */
    synchronized boolean inDoubt() {
        return copiesInDoubt > 0;
    }

    /**
     * Returns a 200, still_waiting or a final error. At the deadline, it returns a 401 that it was retrying,
     * or null. After an abort, it returns null.
     */
    Reply run(long deadline) throws InterruptedException {
        var inFlight = new ArrayDeque<Future<?>>();
        long start = transport.now();
        long backoff = MIN_BACKOFF_MS;
        int node = transport.preferred.get();
        try {
            for (int count = 1; !isAborted && transport.now() < deadline; count++) {
                if (Thread.interrupted()) {
                    throw new InterruptedException();
                }
                Copy copy = request.build().apply(count > 1);
                inFlight.add(launch(count, node, copy));
                if (inFlight.size() > MAX_COPIES) {
                    inFlight.remove().cancel(true);
                }
                long due = transport.now() + copy.timeoutMs();
                String failure = null;
                for (Result result = await(due, deadline); result != null; result = await(due, deadline)) {
                    String outcome = failureOf(result.response());
                    if (outcome == null) {
                        transport.preferred.set(result.node());
                        return result.response().reply();
                    }
                    // An earlier copy fails when the latest supersedes it, which is no reason to send
                    // another.
                    if (result.number() == count) {
                        failure = outcome;
                        due = transport.now();
                        if (count >= transport.urls.size()) {
                            due += ThreadLocalRandom.current().nextLong(backoff / 2, backoff);
                            backoff = Math.min(2 * backoff, Math.min(MAX_BACKOFF_MS, copy.timeoutMs()));
                        }
                    }
                }
                lastFailure = transport.urls.get(node) + ": " + (failure == null ? "no response" : failure);
                if (!isAborted) {
                    if (failure == null && transport.now() >= due) {
                        transport.discardIdleConnections();
                    }
                    int next = (node + 1) % transport.urls.size();
                    transport.preferred.compareAndSet(node, next);
                    node = next;
                    if (transport.now() - start >= RESPONSE_TIMEOUT_MS) {
                        transport.warn(request.operation(), lastFailure);
                    }
                }
            }
            return isAborted ? null : refusal;
        } finally {
            synchronized (this) {
                hasReturned = true;
            }
            inFlight.forEach(copy -> copy.cancel(true));
        }
    }

    private Future<?> launch(int number, int node, Copy copy) {
        return transport.threads.submit(() -> results.add(new Result(
                number, node, transport.post(node, request.operation(), copy.body(), this::startSending))));
    }

    /** Counts a copy as sent, or returns false if the caller has already been told what is in doubt. */
    private synchronized boolean startSending() {
        copiesInDoubt += hasReturned ? 0 : 1;
        return !hasReturned;
    }

    /** Returns null when the time is up. It reads the clock every second, as timers ignore a suspension. */
    private Result await(long due, long deadline) throws InterruptedException {
        Result result;
        do {
            long left = Math.min(due, deadline) - transport.now();
            result = results.poll(Math.min(left, 1000), TimeUnit.MILLISECONDS);
        } while (result == null && transport.now() < Math.min(due, deadline));
        return result == ABORTED ? null : result;
    }

    /** Describes why a response does not end the request, or returns null if it does. */
    private synchronized String failureOf(Transport.Response response) {
        Reply reply = response.reply();
        if (reply == null) {
            return response.failure();
        }
        boolean isAnswer = reply.code == null ? request.isComplete().test(reply)
                : reply.code.equals("still_waiting") && request.operation().equals("acquire");
        boolean isRefusal = reply.code != null && reply.definite;
        copiesInDoubt -= isAnswer || isRefusal ? 1 : 0;
        if (isAnswer || isRefusal && request.isFinal().test(reply.code)) {
            if (!response.isRotating()) {
                return null;
            }
            refusal = reply;
        }
        return reply.code == null ? "incomplete response" : reply.message();
    }
}
