package ticketing;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Set;

/**
 * Sends a lone call immediately, and batches the calls that accumulate behind an exchange in flight. A client
 * has one lane for acquires, and one for renewals, releases and cancels. It runs on the {@link Loop}.
 */
final class Lane {
    static final int MAX_EXCHANGES = 8;
    /** After this, an exchange no longer holds up the lane, and its node is avoided. */
    static final long STALL_MS = 100;
    /** This many calls fill a batch, so they gain nothing by waiting. */
    private static final int BACKLOG = 100;
    /** How long a server lets a batch wait for a commit, unless the batch is patient. */
    private static final long BATCH_TIMEOUT_MS = 900;
    /** How long batches wait for slow commits after one left an operation unfinished. */
    static final long PATIENT_MS = 60_000;

    /** A new call would have to wait, and the loop wakes by itself when it can go. */
    volatile boolean isBusy;
    /** Batches are patient before this time, which is never set for acquires. */
    long patientUntil = Long.MIN_VALUE;
    private final Transport transport;
    private final Loop loop;
    /** Calls that any node may get, in call order. */
    private final ArrayDeque<Call> unsent = new ArrayDeque<>();
    /** The calls that are failing over to each node. */
    private final List<ArrayDeque<Call>> retries = new ArrayList<>();
    /** Oldest first. */
    private final List<Batch> inFlight = new ArrayList<>();
    private boolean isFlushDue;
    private Loop.Timer timer;

    Lane(Transport transport) {
        this.transport = transport;
        loop = transport.loop;
        transport.urls.forEach(url -> retries.add(new ArrayDeque<>()));
    }

    void add(Call call) {
        unsent.add(call);
        flushSoon();
    }

    void retry(Call call, int node) {
        retries.get(node).add(call);
        flushSoon();
    }

    void remove(Batch batch) {
        inFlight.remove(batch);
        flushSoon();
    }

    int exchanges() {
        return inFlight.size();
    }

    /**
     * Returns true if commits may outlast a batch that is not patient. A short lease leaves no time to find
     * that out from a failed batch, so a late exchange also counts.
     */
    boolean isSlow(long now) {
        boolean isLate = !inFlight.isEmpty() && now - inFlight.get(0).sent >= BATCH_TIMEOUT_MS;
        return now < patientUntil || isLate && this == transport.upkeep;
    }

    /** Sends what it can once the loop has run the tasks that are due, as they may add calls. */
    void flushSoon() {
        if (!isFlushDue) {
            loop.afterwards(this::flush);
            isFlushDue = true;
        }
    }

    private void flush() {
        isFlushDue = false;
        isBusy = false;
        loop.cancel(timer);
        long now = loop.now();
        int chosen = chooseNode(now);
        boolean isClear = inFlight.isEmpty() || isStalled(inFlight.get(inFlight.size() - 1), now);
        boolean hasSent = false;
        boolean isWaiting = false;
        for (int step = 0; step < retries.size(); step++) {
            int node = (chosen + step) % retries.size();
            ArrayDeque<Call> due = retries.get(node);
            if (!transport.nodes.get(node).takesBatches()) {
                sendSingly(due, node);
                if (node == chosen) {
                    sendSingly(unsent, node);
                }
            } else if (node == chosen && (isClear || isBacklog(unsent))) {
                hasSent |= send(node, true, now);
            } else if (hasCall(due) && (count(node, false, now) == 0 || isBacklog(due))) {
                hasSent |= send(node, false, now);
            }
            isWaiting |= hasCall(due);
        }
        isWaiting |= hasCall(unsent);
        if (isWaiting && hasSent) {
            flushSoon();
            return;
        }
        long oldest = Call.NEVER;
        for (Batch batch : inFlight) {
            oldest = isStalled(batch, now) ? oldest : Math.min(oldest, batch.sent);
        }
        if (isWaiting || oldest != Call.NEVER) {
            timer = loop.schedule(Math.min(oldest, now) + STALL_MS, this::flushSoon);
        }
        isBusy = oldest != Call.NEVER;
    }

    /** Returns the node with the fewest stalled exchanges, starting from the one that last responded. */
    private int chooseNode(long now) {
        int best = transport.preferred;
        for (int step = 1; step < retries.size(); step++) {
            int node = (transport.preferred + step) % retries.size();
            best = count(node, true, now) < count(best, true, now) ? node : best;
        }
        return best;
    }

    private int count(int node, boolean isStalled, long now) {
        int count = 0;
        for (Batch batch : inFlight) {
            count += batch.node == node && isStalled(batch, now) == isStalled ? 1 : 0;
        }
        return count;
    }

    private static boolean isStalled(Batch batch, long now) {
        return now - batch.sent >= STALL_MS;
    }

    private boolean isBacklog(ArrayDeque<Call> queue) {
        return queue.size() >= BACKLOG && inFlight.size() < MAX_EXCHANGES / 2;
    }

    private static boolean hasCall(ArrayDeque<Call> queue) {
        while (!queue.isEmpty() && queue.peek().result.isDone()) {
            queue.remove();
        }
        return !queue.isEmpty();
    }

    private void sendSingly(ArrayDeque<Call> queue, int node) {
        while (hasCall(queue)) {
            transport.send(queue.remove(), node);
        }
    }

    /** Sends one batch, or returns false if no call can go. */
    private boolean send(int node, boolean takesUnsent, long now) {
        ArrayDeque<Call> due = retries.get(node);
        Call first = hasCall(due) ? due.peek() : takesUnsent && hasCall(unsent) ? unsent.peek() : null;
        if (first == null || inFlight.size() == MAX_EXCHANGES && !evictFor(first, now)) {
            return false;
        }
        var batch = new Batch(transport, this, node);
        while (hasCall(due) && batch.add(due.peek())) {
            due.remove();
        }
        if (takesUnsent && due.isEmpty()) {
            fill(batch);
        }
        if (batch.parts.isEmpty()) {
            return false;
        }
        transport.makeRoomFor(node);
        inFlight.add(batch);
        batch.send();
        return true;
    }

    /** Adds the unsent calls, except those that could overtake an earlier acquire of one of their keys. */
    private void fill(Batch batch) {
        Set<String> blocked = new HashSet<>();
        for (Batch earlier : inFlight) {
            earlier.parts.stream().filter(part -> part.call.isOnFirstAttempt())
                    .forEach(part -> blocked.addAll(part.call.request.keys()));
        }
        for (var calls = unsent.iterator(); calls.hasNext();) {
            Call call = calls.next();
            if (call.result.isDone()) {
                calls.remove();
            } else if (!blocked.isEmpty() && !Collections.disjoint(blocked, call.request.keys())) {
                blocked.addAll(call.request.keys());
            } else if (batch.add(call)) {
                calls.remove();
            } else {
                return;
            }
        }
    }

    /**
     * Closes an exchange that has taken longer than a waiting call would allow. The older half stay open, so
     * that a cluster that is only slow can still respond.
     */
    private boolean evictFor(Call call, long now) {
        Batch victim = inFlight.get(MAX_EXCHANGES / 2);
        if (now - victim.sent < (victim.isPatient ? Call.RESPONSE_TIMEOUT_MS : call.nextCopy().timeoutMs())) {
            return false;
        }
        victim.fail("no response");
        return true;
    }
}
