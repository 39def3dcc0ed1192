package ticketing;

import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;

/**
 * One HTTP exchange with one copy each of some calls. A lone copy normally takes its operation's own route.
 * It runs on the {@link Loop}.
 */
final class Batch {
    private static final int MAX_OPERATIONS = 256;
    /** Leaves room for the headers in the 16 KiB that HAProxy can resend. */
    private static final int MAX_BYTES = 14_000;

    final int node;
    final long sent;
    final List<Part> parts = new ArrayList<>();
    /** It waits for a slow commit as long as its operations' own routes would. */
    final boolean isPatient;
    private final Transport transport;
    /** Null for a request that waits behind no other. */
    private final Lane lane;
    private int bytes = "{'patient':true,'operations':[]}".length();
    /** The number of parts whose calls still want a response. */
    private int wanted;
    private boolean isEnveloped;
    private Node.Exchange exchange;
    private boolean hasEnded;

    /** One copy of a call. */
    final class Part {
        final Call call;
        final long timeoutMs;
        private final byte[] fields;

        private Part(Call call, Call.Copy copy) {
            this.call = call;
            timeoutMs = copy.timeoutMs();
            fields = copy.fields();
        }

        int node() {
            return node;
        }

        /** Returns true if the copy is waiting for this process's own handshakes. */
        boolean isDeferred() {
            return exchange != null && exchange.isDeferred();
        }

        /** Describes what the copy is waiting for. */
        String delay() {
            return exchange == null ? Transport.BUSY : exchange.delay();
        }

        /** Gives up on the response, and returns true if the server may have received the copy. */
        boolean retire() {
            boolean isSent = exchange != null && exchange.isSent();
            if (!hasEnded && --wanted == 0) {
                end();
            } else if (!hasEnded && exchange != null && !isSent) {
                parts.remove(this);
                exchange.shorten(body());
            }
            return isSent;
        }
    }

    Batch(Transport transport, Lane lane, int node) {
        this.transport = transport;
        this.lane = lane;
        this.node = node;
        sent = transport.loop.now();
        isPatient = lane != null && lane.isSlow(sent);
    }

    /** Adds the next copy of a call, or returns false if there is no room. */
    boolean add(Call call) {
        var part = new Part(call, call.nextCopy());
        int size = "{'op':'',},".length() + call.request.operation().length() + part.fields.length;
        if (!parts.isEmpty() && (parts.size() == MAX_OPERATIONS || bytes + size > MAX_BYTES)) {
            return false;
        }
        bytes += size;
        wanted++;
        parts.add(part);
        call.departed(part);
        return true;
    }

    void send() {
        Call.Request first = parts.get(0).call.request;
        isEnveloped = parts.size() > 1 || lane != null && first.route() == Call.Route.BATCH;
        String secret = transport.secret;
        exchange = transport.nodes.get(node).new Exchange(isEnveloped ? "batch" : first.operation(), secret,
                body(), (response, failure) -> receive(response, failure, secret));
        exchange.start();
    }

    /** Closes the connection, so that the calls repeat their copies. */
    void fail(String failure) {
        end();
        parts.forEach(part -> part.call.handle(part, new Transport.Response(null, failure, false)));
    }

    private ByteBuffer body() {
        var body = ByteBuffer.allocate(bytes);
        if (!isEnveloped) {
            return body.put((byte) '{').put(parts.get(0).fields).put((byte) '}').flip();
        }
        String separator = (isPatient ? "{\"patient\":true," : "{") + "\"operations\":[{\"op\":\"";
        for (Part part : parts) {
            body.put(ascii(separator)).put(ascii(part.call.request.operation())).put(ascii("\","));
            body.put(part.fields);
            separator = "},{\"op\":\"";
        }
        return body.put(ascii("}]}")).flip();
    }

    private static byte[] ascii(String text) {
        return text.getBytes(StandardCharsets.ISO_8859_1);
    }

    private void end() {
        hasEnded = true;
        if (exchange != null) {
            exchange.cancel();
        }
        if (lane != null) {
            lane.remove(this);
        }
    }

    private void receive(HttpResponse response, Exception failure, String secret) {
        if (response == null) {
            transport.discardIdleConnections();
            fail(failure.toString());
            return;
        }
        end();
        if (isEnveloped && (response.status() == 404 || response.status() == 405)) {
            transport.nodes.get(node).suspendBatches();
            parts.forEach(part -> part.call.resend(part));
            return;
        }
        List<Reply> replies = Reply.parse(response, isEnveloped, parts.size());
        if (isEnveloped && response.status() == 200 && lane == transport.upkeep
                && replies.stream().anyMatch(it -> it != null && it.code != null && !it.definite)) {
            lane.patientUntil = transport.loop.now() + Lane.PATIENT_MS;
        }
        transport.interpret(response.status(), replies, secret, sent, (index, result) -> {
            Part part = parts.get(index);
            part.call.handle(part, result);
        });
    }
}
