package ticketing;

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;

/** The state of one call to {@link Client#acquire}. */
final class Acquisition {
    private final Session session;
    private final String key;
    private final LockOptions options;
    private final Map<String, Object> fields;
    private final long waitUntil;
    private String id = newRequestId();
    private String position;
    /** A node has just responded, so the next copy may wait longer. */
    private boolean isAnswered;
    /** The server may have a waiter or hold for the id. */
    private boolean inDoubt;

    Acquisition(Session session, List<String> keys, LockOptions options) {
        this.session = session;
        this.options = options;
        fields = options.fields(keys);
        key = keys.get(0);
        waitUntil = session.transport.now() + options.waitSeconds * 1000;
    }

    Ticket run() throws InterruptedException {
        var finished = session.track(new CompletableFuture<Void>());
        try {
            Ticket ticket = awaitTicket();
            session.checkOpen();
            if (Thread.interrupted()) {
                throw new InterruptedException();
            }
            ticket.start(options.maxHold);
            return ticket;
        } catch (InterruptedException e) {
            if (inDoubt) {
                cancel();
            }
            throw e;
        } catch (TicketingException e) {
            throw inDoubt ? confirm(e) : e;
        } finally {
            finished.complete(null);
        }
    }

    /** Queues again if a grant expires before it arrives, as when the process is paused. */
    private Ticket awaitTicket() throws InterruptedException {
        while (true) {
            Reply grant = awaitGrant();
            var ticket = new Ticket(session, key, id, options.leaseSeconds, grant);
            Optional<Duration> validity = ticket.renewIfBelow(options.minWorkBudget);
            Duration left = validity.orElse(Duration.ZERO);
            if (left.compareTo(options.minWorkBudget) > 0) {
                return ticket;
            }
            session.checkOpen();
            if (validity.isPresent() || session.transport.now() >= waitUntil) {
                throw new TicketingException.InsufficientLease(left, options.minWorkBudget);
            }
            restart();
        }
    }

    private void restart() {
        inDoubt = false;
        id = newRequestId();
        position = null;
    }

    private Reply awaitGrant() throws InterruptedException {
        var request = new Call.Request("acquire", this::build, this::isGrant, code -> true);
        while (true) {
            var call = new Call(session.transport, request);
            Reply reply;
            try {
                reply = session.run(call, waitUntil + Call.SETTLE_TIMEOUT_MS);
            } finally {
                inDoubt |= call.inDoubt();
            }
            if (reply == null) {
                session.checkOpen();
                throw session.transport.unavailable(call.lastFailure);
            } else if (reply.code == null) {
                inDoubt = true;
                return reply;
            } else if (reply.code.equals("still_waiting")) {
                inDoubt = true;
                isAnswered = true;
                position = reply.position == null ? position : reply.position;
            } else if (reply.code.equals("request_finished")) {
                // A reply was lost, or the grant expired before the client collected it.
                restart();
                Thread.sleep(Call.MIN_BACKOFF_MS);
            } else {
                inDoubt &= !Set.of("locked", "busy", "storage_failed").contains(reply.code);
                throw reply.exception();
            }
        }
    }

    /**
     * Polls briefly until a node has responded, and then for at most half of the remaining wait. A frozen
     * node therefore cannot use up the wait.
     */
    private Call.Copy build(boolean isRetry) {
        long wait = (Math.max(waitUntil - session.transport.now(), 0) + 999) / 1000;
        long poll = Math.min((wait + 1) / 2, isAnswered && !isRetry ? session.pollSeconds : 1);
        var body = new HashMap<>(fields);
        body.put("request_id", id);
        body.put("wait", wait);
        body.put("poll", poll > 0 ? poll : null);
        body.put("position", position);
        return new Call.Copy(body, poll * 1000 + Call.RESPONSE_TIMEOUT_MS);
    }

    private boolean isGrant(Reply reply) {
        return reply.token != null && reply.hasValidity()
                && Objects.toString(reply.requestId).replace("-", "").equalsIgnoreCase(id);
    }

    private CompletableFuture<Session.Settled> cancel() {
        return session.settle("cancel", Map.of("request_id", id), reply -> reply.cancelled != null);
    }

    /** Cancels the request, and returns the error to report. */
    private TicketingException confirm(TicketingException error) throws InterruptedException {
        try {
            Session.Settled cancel = cancel().get();
            return cancel.reply() != null ? error : new TicketingException.Indeterminate(
                    error.getMessage() + "; cancel failed: " + cancel.failure());
        } catch (ExecutionException e) {
            throw new IllegalStateException(e.getCause());
        }
    }

    private static String newRequestId() {
        return UUID.randomUUID().toString().replace("-", "");
    }
}
