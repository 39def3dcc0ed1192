package ticketing;

import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;

/**
 * One HTTP request with one attempt each of some calls. A lone attempt takes its own route, unless it is an
 * acquire with a wait. It runs on the {@link Loop}.
 */
final class Batch {
    static final int MAX_OPERATIONS = 256;
    /** Leaves room for the headers in the 16 KiB that HAProxy can resend. */
    private static final int MAX_BODY_BYTES = 14_000;

    final Node node;
    final long sent;
    final List<Attempt> attempts = new ArrayList<>();
    /** It waits for a slow commit as long as its operations' own routes would. */
    private final boolean isPatient;
    /** The node's other routes had been seen to work when this batch was sent. */
    private final boolean isSuspect;
    private final Transport transport;
    /** Null for a request that waits behind no other. */
    private final Lane lane;
    private int bytes = "{'patient':true,'operations':[]}".length();
    /** The number of attempts whose calls still want a response. */
    private int wanted;
    private boolean isEnveloped;
    private HttpRequest request;
    private boolean hasEnded;
    /** Ends a batch that no call waits for. */
    private Loop.Timer expiry;

    /** One copy of a call. */
    final class Attempt {
        final Call call;
        final long timeoutMs;
        private final Fields fields;
        /** The attempt as an element of a batch. */
        private final String operation;

        private Attempt(Call call, Call.Payload payload) {
            this.call = call;
            timeoutMs = payload.timeoutMs();
            fields = payload.fields();
            operation = fields.encodeAs(call.request.operation());
        }

        Node node() {
            return node;
        }

        /** Returns true if the server may have received the attempt. */
        boolean isSent() {
            return request != null && request.isSent();
        }

        /** Returns true if the attempt is waiting its turn among this process's handshakes. */
        boolean isDeferred() {
            return request != null && request.isDeferred();
        }

        /** Describes what the attempt is waiting for. */
        String delay() {
            return request == null ? Transport.BUSY : request.delay();
        }

        String route() {
            return request.route;
        }

        boolean hasEnded() {
            return hasEnded;
        }

        /** Returns the time before which the attempt does not time out, as its lane's responses are slow. */
        long pacedDue() {
            return lane == null ? Long.MIN_VALUE : lane.pace.dueAt(sent);
        }

        /** Gives up on the response. */
        void retire() {
            if (hasEnded) {
                return;
            }
            wanted--;
            if (wanted == 0) {
                abandon();
            } else if (request != null && !request.isSent()) {
                attempts.remove(this);
                request.shorten(body());
            }
        }
    }

    Batch(Transport transport, Lane lane, Node node) {
        this.transport = transport;
        this.lane = lane;
        this.node = node;
        sent = transport.loop.now();
        isPatient = lane != null && lane.isPatient(sent);
        isSuspect = node.fallback.isSuspect();
    }

    /** Adds the next attempt of a call, or returns false if there is no room. */
    boolean add(Call call) {
        var attempt = new Attempt(call, call.nextPayload());
        int size = utf8(attempt.operation).length + ",".length();
        if (!attempts.isEmpty() && (attempts.size() == MAX_OPERATIONS || bytes + size > MAX_BODY_BYTES)) {
            return false;
        }
        bytes += size;
        wanted++;
        attempts.add(attempt);
        call.departed(attempt);
        return true;
    }

    void send() {
        Call.Request first = attempts.get(0).call.request;
        isEnveloped = attempts.size() > 1 || lane != null && first.route() == Call.Route.BATCH;
        String secret = transport.secret;
        request = new HttpRequest(transport, node, isEnveloped ? "batch" : first.operation(), secret, body(),
                (response, failure) -> receive(response, failure, secret));
        request.start();
    }

    boolean isStalled(long now) {
        return now - sent >= Lane.STALL_TIMEOUT_MS;
    }

    boolean isOverdue(long now) {
        return now >= overdueAt();
    }

    boolean isWanted() {
        return wanted > 0;
    }

    /** Closes the connection, so that the calls make new attempts. */
    void abort() {
        end();
        fail(Diagnosis.NO_RESPONSE);
    }

    private long overdueAt() {
        long timeout = attempts.stream().mapToLong(attempt -> attempt.timeoutMs).min().orElse(0);
        long protection = isPatient ? Call.RESPONSE_TIMEOUT_MS : 0;
        return Math.max(sent + Math.max(timeout, protection), lane.pace.dueAt(sent));
    }

    private boolean isFull() {
        return attempts.size() >= Lane.FULL_BATCH;
    }

    /**
     * Ends a batch that no call waits for. Closing a connection does not take its bytes off the link, so a
     * full batch that was sent keeps its place in the lane until it is overdue.
     */
    private void abandon() {
        if (isFull() && request != null && request.isSent() && !isOverdue(transport.loop.now())) {
            expiry = transport.loop.schedule(overdueAt(), this::abandon);
        } else {
            end();
        }
    }

    private ByteBuffer body() {
        if (!isEnveloped) {
            return ByteBuffer.wrap(utf8(attempts.get(0).fields.encode()));
        }
        List<String> operations = attempts.stream().map(attempt -> attempt.operation).toList();
        return ByteBuffer.wrap(utf8(Fields.encodeBatch(isPatient, operations)));
    }

    private static byte[] utf8(String text) {
        return text.getBytes(StandardCharsets.UTF_8);
    }

    private void end() {
        hasEnded = true;
        transport.loop.cancel(expiry);
        if (request != null) {
            request.cancel();
        }
        // A single request at an unbatched node has no lane, but its call does.
        Lane owner = lane == null ? attempts.get(0).call.lane : lane;
        if (owner != null) {
            owner.remove(this);
        }
    }

    private void receive(HttpResponse response, Throwable failure, String secret) {
        end();
        if (response == null && !request.isSent()) {
            fail(failure.toString());
            return;
        }
        if (response == null) {
            transport.nodes.discardIdleConnections();
            handleForeign(request.route + " failed: " + failure, true);
            return;
        }
        int status = response.status();
        List<Reply> replies = Reply.parse(response, isEnveloped, attempts.size());
        if (replies.isEmpty()) {
            handleForeign("unexpected response to " + request.route + " with HTTP status " + status,
                    Fallback.isAmbiguous(status));
        } else if (isEnveloped && (status == 404 || status == 405)) {
            fallBack();
        } else {
            String mismatch = transport.expectations.findMismatch(node.endpoint.url, response.service());
            replies.forEach(reply -> reply.mismatch = mismatch);
            deliver(status, replies, secret);
        }
    }

    private void deliver(int status, List<Reply> replies, String secret) {
        node.fallback.responded(isEnveloped);
        if (isFull()) {
            lane.pace.record(sent, transport.loop.now());
        }
        if (isEnveloped && status == 200 && replies.stream().anyMatch(Reply::isUnfinished)) {
            lane.leftUnfinished();
        }
        transport.interpret(replies, secret, sent, (index, result) -> {
            Attempt attempt = attempts.get(index);
            attempt.call.handle(attempt, result);
        });
    }

    /** Handles a response that is not the API's, or a connection that closed without one (HB-3). */
    private void handleForeign(String failure, boolean isAmbiguous) {
        if (!isEnveloped) {
            fail(failure);
        } else if (!isAmbiguous || isSuspect && node.fallback.isSuspect()) {
            if (!node.fallback.isUnbatched(transport.loop.now())) {
                transport.log(node + ": " + failure + "; sending single requests for a minute. Allow "
                        + request.route + " in the proxy");
            }
            fallBack();
        } else {
            if (node.fallback.failedAmbiguously()) {
                attempts.stream().filter(attempt -> attempt.call.isAwaiting(attempt)).findFirst()
                        .ifPresent(attempt -> attempt.call.resend(attempt));
            }
            fail(failure);
        }
    }

    private void fallBack() {
        node.fallback.refused(transport.loop.now());
        attempts.forEach(attempt -> attempt.call.resend(attempt));
    }

    private void fail(String failure) {
        var response = new Transport.Response(null, failure, false);
        attempts.forEach(attempt -> attempt.call.handle(attempt, response));
    }
}
