package ticketing;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.function.BiConsumer;

/**
 * One request to a node. Its listener gets the response or the failure, unless it is cancelled first. It runs
 * on the {@link Loop}.
 */
final class HttpRequest {
    final String route;
    private final Transport transport;
    private final Node node;
    private final Endpoint endpoint;
    private final String head;
    private final ByteBuffer bytes;
    private final BiConsumer<HttpResponse, Throwable> listener;
    /** It may occupy its connection for a long time. */
    private final boolean isWaiter;
    private Connection connection;
    private long startedAt;

    HttpRequest(Transport transport, Node node, String operation, String secret, ByteBuffer body,
            BiConsumer<HttpResponse, Throwable> listener) {
        this.transport = transport;
        this.node = node;
        this.listener = listener;
        endpoint = node.endpoint;
        route = "/v1/" + operation;
        isWaiter = operation.equals("acquire") || operation.equals("watch");
        head = "POST " + endpoint.url.path() + route + " HTTP/1.1\r\nHost: " + endpoint.url.authority()
                + (secret.isEmpty() ? "" : "\r\nAuthorization: Bearer " + secret)
                + "\r\nUser-Agent: ticketing-java\r\nContent-Type: application/json\r\nContent-Length: ";
        bytes = encode(body);
    }

    void start() {
        startedAt = transport.loop.now();
        node.discardClosedConnections(startedAt);
        // A renewal must not depend on a new handshake, which may block, because a waiter came first.
        int reserved = isWaiter && endpoint.tls != null && transport.liveTickets.get() > 0 ? 1 : 0;
        if (node.idleConnections() > reserved) {
            connection = node.takeIdleConnection();
            connection.send(bytes, this::finish);
        } else if (node.address == null) {
            endpoint.awaitAddress(this);
        } else {
            endpoint.refresh();
            connect(null);
        }
    }

    /** Opens a connection, or reports why the node has no address. */
    void connect(IOException lookupFailure) {
        if (node.address == null) {
            finish(null, lookupFailure);
            return;
        }
        try {
            Tls tls = endpoint.tls == null ? null : new Tls(endpoint.tls, endpoint.url);
            connection = new Connection(tls, node.handshakes, isWaiter);
            connection.send(bytes, this::finish);
            connection.connect(transport.loop, new InetSocketAddress(node.address, endpoint.url.port()));
        } catch (IOException | RuntimeException e) {
            finish(null, e);
        }
    }

    /** Replaces the body of a request that is not yet {@linkplain #isSent sent} with a shorter one. */
    void shorten(ByteBuffer body) {
        bytes.clear();
        bytes.put(encode(body));
        bytes.flip();
    }

    /** Returns true if the server may have received the request. */
    boolean isSent() {
        return bytes.position() > 0;
    }

    /** Returns true if the request is waiting its turn among this process's handshakes. */
    boolean isDeferred() {
        return connection != null && node.handshakes.isDeferring(connection);
    }

    /** Describes what the request is waiting for. */
    String delay() {
        if (endpoint.awaitingAddress.contains(this)) {
            return "no response from DNS for " + endpoint.url.host();
        }
        if (connection != null && connection.isSuspended()) {
            return Transport.BUSY + " with TLS handshakes, which include any revocation checks";
        }
        return Diagnosis.NO_RESPONSE;
    }

    void cancel() {
        endpoint.awaitingAddress.remove(this);
        if (connection != null) {
            connection.close();
            connection = null;
        }
    }

    private ByteBuffer encode(ByteBuffer body) {
        byte[] start = (head + body.remaining() + "\r\n\r\n").getBytes(StandardCharsets.UTF_8);
        return ByteBuffer.allocate(start.length + body.remaining()).put(start).put(body).flip();
    }

    private void finish(HttpResponse response, Throwable failure) {
        if (failure == null && response.isReusable() && !bytes.hasRemaining()) {
            node.keep(connection, startedAt);
            connection = null;
        }
        cancel();
        listener.accept(response, failure);
    }
}
