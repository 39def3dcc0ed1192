package ticketing;

import java.util.ArrayDeque;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Function;
import java.util.function.Predicate;

/**
 * Repeats a request on one node after another. A copy that times out stays in flight beside the next one, so
 * neither a frozen node nor a slow cluster defeats the request. It runs on the {@link Loop}, and other
 * threads read its state only once it has a result.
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
    record Copy(byte[] fields, long timeoutMs) {
        Copy(Fields fields, long timeoutMs) {
            this(fields.bytes(), timeoutMs);
        }
    }

    /** How the copies of a request travel. */
    enum Route {
        /** On a connection of its own, as for a long poll. */
        DIRECT,
        /** In a lane, and in a batch unless it is alone. */
        LANE,
        /** In a batch even if it is alone, because only a batch reports that an acquire is queued. */
        BATCH
    }

    /**
     * An operation that is safe to repeat on any node.
     *
     * @param keys the keys in whose queues the request must not overtake an earlier one
     * @param build makes a copy, given whether it is a retry
     * @param isComplete tests that a 200 response has the required fields
     * @param isFinal tests whether the code of a definite error ends the request
     */
    record Request(String operation, Route route, List<String> keys, Function<Boolean, Copy> build,
            Predicate<Reply> isComplete, Predicate<String> isFinal) {
        Request(String operation, Function<Boolean, Copy> build, Predicate<Reply> isComplete,
                Predicate<String> isFinal) {
            this(operation, operation.equals("watch") || operation.equals("advance") ? Route.DIRECT
                    : Route.LANE, List.of(), build, isComplete, isFinal);
        }
    }

    /**
     * A 200, still_waiting or a final error. At the deadline, it is a 401 that the call was retrying, or
     * null. After an abort, it is null.
     */
    final CompletableFuture<Reply> result = new CompletableFuture<>();
    final Request request;
    String lastFailure = "no response";
    boolean hasTimedOut;
    private final Transport transport;
    private final Loop loop;
    /** Null for a direct request. */
    private final Lane lane;
    private final long start;
    private final long deadline;
    private final ArrayDeque<Batch.Part> inFlight = new ArrayDeque<>(MAX_COPIES);
    /** The next copy is waiting in the lane. */
    private boolean isQueued;
    private int node;
    private int count;
    private long backoff = MIN_BACKOFF_MS;
    private Loop.Timer timer;
    /** When to send the next copy. */
    private long due;
    /** Why the latest copy failed, or null while it is pending. */
    private String failure;
    /** A 401 that would be final if no rotation could be in progress. */
    private Reply refusal;
    private int copiesInDoubt;

    /** Sends the first copy after a delay. */
    Call(Transport transport, Request request, long delayMs, long deadline) {
        this.transport = transport;
        this.request = request;
        this.deadline = deadline;
        loop = transport.loop;
        lane = request.route() == Route.DIRECT ? null
                : request.operation().equals("acquire") ? transport.acquires : transport.upkeep;
        start = loop.now() + delayMs;
        try {
            loop.execute(delayMs > 0 ? () -> sendAt(start) : this::sendNext,
                    () -> lane == null || !lane.isBusy || delayMs > 0 || deadline - start < Lane.STALL_MS);
        } catch (TicketingException.Unavailable e) {
            result.completeExceptionally(e);
        }
    }

    static boolean unlessBusy(String code) {
        return !code.equals("busy");
    }

    /** Ends the call soon. Any thread may call it. */
    void abort() {
        if (!result.isDone()) {
            loop.resume(() -> finish(null));
        }
    }

    /** Returns true if a copy without a reply may have been executed. */
    boolean inDoubt() {
        return copiesInDoubt > 0;
    }

    private void sendAt(long time) {
        due = time;
        // Most calls end before their first timer, so it is not moved to a later time.
        if (timer == null || Math.min(due, deadline) < timer.time()) {
            Loop.Timer previous = timer;
            timer = loop.schedule(Math.min(due, deadline), this::handleTimer);
            loop.cancel(previous);
        }
    }

    private void handleTimer() {
        boolean isEarly = timer.time() < Math.min(due, deadline);
        timer = null;
        if (isEarly) {
            sendAt(due);
        } else {
            sendNext();
        }
    }

    private void sendNext() {
        long now = loop.now();
        boolean isDue = now >= due;
        sendAt(now + MAX_BACKOFF_MS); // In case the rest fails, as when the heap is full.
        if (!isQueued && !inFlight.isEmpty()) {
            if (inFlight.getLast().isDeferred() && now < deadline) {
                sendAt(now + RESPONSE_TIMEOUT_MS); // Another copy would only add a handshake.
                return;
            }
            lastFailure = transport.urls.get(node) + ": "
                    + (failure == null ? inFlight.getLast().delay() : failure);
            if (isDue || failure != null) {
                moveOn(now);
            }
        }
        if (now >= deadline) {
            hasTimedOut = true;
            if (count == 0) {
                lastFailure = isQueued && lane.exchanges() > 0 ? "no response to earlier requests"
                        : Transport.BUSY + ", and sent no request in time";
            }
            finish(refusal);
        } else if (lane == null) {
            transport.send(this, count == 0 ? transport.preferred : node);
        } else if (isQueued) {
            lane.flushSoon();
        } else if (count == 0) {
            lane.add(this);
            isQueued = true;
        } else {
            lane.retry(this, node);
            isQueued = true;
        }
    }

    Copy nextCopy() {
        return request.build().apply(count > 0);
    }

    /** Starts the timeout of a copy that is about to be sent. */
    void departed(Batch.Part copy) {
        isQueued = false;
        count++;
        node = copy.node();
        failure = null;
        sendAt(loop.now() + copy.timeoutMs);
        if (inFlight.size() == MAX_COPIES) {
            retire(inFlight.remove());
        }
        inFlight.add(copy);
    }

    /** Returns true until the call has ended or failed over. */
    boolean isOnFirstAttempt() {
        return count == 1 && isAwaiting(inFlight.peekLast());
    }

    /**
     * Repeats a copy singly, because its node has no batches. The copy stays in doubt, as a proxy may have
     * sent it to a newer node first.
     */
    void resend(Batch.Part copy) {
        if (isAwaiting(copy)) {
            count--;
            transport.send(this, node);
        }
    }

    private boolean isAwaiting(Batch.Part copy) {
        return !isQueued && copy != null && copy == inFlight.peekLast();
    }

    private void moveOn(long now) {
        if (failure == null) {
            transport.discardIdleConnections();
        }
        int next = (node + 1) % transport.urls.size();
        transport.preferred = transport.preferred == node ? next : transport.preferred;
        node = next;
        if (now - start >= RESPONSE_TIMEOUT_MS) {
            transport.warn(request.operation(), lastFailure);
        }
    }

    void handle(Batch.Part copy, Transport.Response response) {
        if (result.isDone()) {
            return;
        }
        String outcome = failureOf(response);
        if (outcome == null) {
            transport.preferred = copy.node();
            finish(response.reply());
        } else if (isAwaiting(copy)) {
            // An earlier copy fails when the latest supersedes it, which is no reason to send another.
            failure = outcome;
            long pause = 0;
            if (count >= transport.urls.size()) {
                pause = ThreadLocalRandom.current().nextLong(backoff / 2, backoff);
                backoff = Math.min(2 * backoff, Math.min(MAX_BACKOFF_MS, copy.timeoutMs));
            }
            sendAt(loop.now() + pause);
        }
    }

    private void retire(Batch.Part copy) {
        copiesInDoubt += copy.retire() ? 1 : 0;
    }

    private void finish(Reply reply) {
        loop.cancel(timer);
        while (!inFlight.isEmpty()) {
            retire(inFlight.remove());
        }
        result.complete(reply);
        if (isQueued) {
            isQueued = false;
            lane.flushSoon();
        }
    }

    /** Describes why a response does not end the request, or returns null if it does. */
    private String failureOf(Transport.Response response) {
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
