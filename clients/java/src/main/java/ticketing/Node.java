package ticketing;

import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.UnknownHostException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayDeque;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.function.BiConsumer;
import javax.net.ssl.SNIHostName;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLEngine;

/** One URL of the service, with its address and its idle connections. It runs on the {@link Loop}. */
final class Node {
    /** The server closes an idle connection after 75 s. */
    private static final long IDLE_MS = 30_000;
    /** After this, a new connection uses the previous address, so that slow DNS cannot delay a renewal. */
    private static final long LOOKUP_MS = 100;
    private static final long SUSPENSION_MS = 60_000;

    private record Idle(Connection connection, Loop.Timer expiry) { }

    private final Loop loop;
    private final Host.Resolver resolver;
    private final URI uri;
    private final String name;
    private final boolean isLiteral;
    private final int port;
    /** Null for an http URL. */
    private final SSLContext tls;
    private final ArrayDeque<Idle> idle = new ArrayDeque<>();
    private final Set<Exchange> awaitingAddress = new LinkedHashSet<>();
    private InetAddress address;
    private boolean isResolving;
    private boolean isClosed;
    private long batchesFrom = Long.MIN_VALUE;

    Node(Loop loop, Host.Resolver resolver, String url, SSLContext tls) {
        this.loop = loop;
        this.resolver = resolver;
        this.tls = tls;
        uri = URI.create(URI.create(url).toASCIIString());
        name = uri.getHost().replaceAll("[\\[\\]]", "");
        isLiteral = name.matches("[\\d.]+|.*:.*");
        port = uri.getPort() >= 0 ? uri.getPort() : tls == null ? 80 : 443;
    }

    /** One request. Its listener gets the response or the failure, unless it is cancelled first. */
    final class Exchange {
        private final String head;
        private final ByteBuffer request;
        private final BiConsumer<HttpResponse, Exception> listener;
        private final boolean isUrgent;
        private Connection connection;
        private Loop.Timer fallback;

        Exchange(String operation, String secret, ByteBuffer body,
                BiConsumer<HttpResponse, Exception> listener) {
            this.listener = listener;
            isUrgent = !operation.equals("acquire") && !operation.equals("watch");
            head = "POST " + uri.getRawPath() + "/v1/" + operation + " HTTP/1.1\r\nHost: "
                    + uri.getRawAuthority() + (secret.isEmpty() ? "" : "\r\nAuthorization: Bearer " + secret)
                    + "\r\nUser-Agent: ticketing-java\r\nContent-Type: application/json\r\nContent-Length: ";
            request = encode(body);
        }

        /** Replaces the body of a request that is not yet {@linkplain #isSent sent} with a shorter one. */
        void shorten(ByteBuffer body) {
            request.clear().put(encode(body)).flip();
        }

        private ByteBuffer encode(ByteBuffer body) {
            byte[] start = (head + body.remaining() + "\r\n\r\n").getBytes(StandardCharsets.UTF_8);
            return ByteBuffer.allocate(start.length + body.remaining()).put(start).put(body).flip();
        }

        void start() {
            Idle reused = idle.pollLast();
            if (reused != null) {
                loop.cancel(reused.expiry());
                connection = reused.connection();
                connection.send(request, this::finish);
                return;
            }
            awaitingAddress.add(this);
            if (address != null) {
                fallback = loop.schedule(loop.now() + LOOKUP_MS, () -> connect(null));
            }
            resolve();
        }

        /** Returns true if the server may have received the request. */
        boolean isSent() {
            return request.position() > 0;
        }

        /** Returns true if the request is waiting for this process's own handshakes. */
        boolean isDeferred() {
            return connection != null && connection.isDeferred;
        }

        /** Describes what the request is waiting for. */
        String delay() {
            return awaitingAddress.contains(this) ? "no response from DNS for " + name
                    : isDeferred() ? Transport.BUSY + " with TLS handshakes" : "no response";
        }

        void cancel() {
            awaitingAddress.remove(this);
            loop.cancel(fallback);
            if (connection != null) {
                connection.close();
                connection = null;
            }
        }

        private void connect(IOException lookupFailure) {
            if (!awaitingAddress.remove(this)) {
                return;
            }
            loop.cancel(fallback);
            try {
                if (address == null) {
                    throw lookupFailure;
                }
                connection = new Connection(tls == null ? null : newEngine(), isUrgent);
                connection.send(request, this::finish);
                connection.connect(loop, new InetSocketAddress(address, port));
            } catch (IOException | RuntimeException e) {
                finish(null, e);
            }
        }

        private void finish(HttpResponse response, Exception failure) {
            if (failure == null && response.isReusable() && !request.hasRemaining() && !isClosed) {
                keep(connection);
                connection = null;
            }
            cancel();
            listener.accept(response, failure);
        }
    }

    boolean takesBatches() {
        return loop.now() >= batchesFrom;
    }

    /** Uses single requests for a while, after which the server may have been upgraded. */
    void suspendBatches() {
        batchesFrom = loop.now() + SUSPENSION_MS;
    }

    int idleConnections() {
        return idle.size();
    }

    void discardIdleConnections() {
        List.copyOf(idle).forEach(entry -> discard(entry.connection()));
    }

    /** Keeps no idle connection from now on. */
    void close() {
        isClosed = true;
        discardIdleConnections();
    }

    private void keep(Connection connection) {
        idle.add(new Idle(connection, loop.schedule(loop.now() + IDLE_MS, () -> discard(connection))));
        connection.send(ByteBuffer.allocate(0), (unsolicited, failure) -> discard(connection));
    }

    private void discard(Connection connection) {
        connection.close();
        idle.stream().filter(entry -> entry.connection() == connection).findFirst().ifPresent(entry -> {
            idle.remove(entry);
            loop.cancel(entry.expiry());
        });
    }

    private void resolve() {
        if (isLiteral) {
            lookUp().run();
        } else if (!isResolving) {
            isResolving = loop.spawn(() -> loop.resume(lookUp()));
            if (!isResolving) {
                resolved(null, new IOException("this process cannot start a thread to resolve " + name));
            }
        }
    }

    /** Blocks, and returns the task that applies the result. */
    private Runnable lookUp() {
        try {
            InetAddress found = resolver.resolve(name);
            return () -> resolved(found, null);
        } catch (UnknownHostException | RuntimeException e) {
            return () -> resolved(null, new IOException("cannot resolve " + name + ": " + e.getMessage()));
        }
    }

    private void resolved(InetAddress found, IOException failure) {
        isResolving = false;
        address = found == null ? address : found;
        List.copyOf(awaitingAddress).forEach(exchange -> exchange.connect(failure));
    }

    private SSLEngine newEngine() {
        String peer = name.replaceFirst("\\.$", "");
        SSLEngine engine = tls.createSSLEngine(peer, port);
        engine.setUseClientMode(true);
        var parameters = engine.getSSLParameters();
        parameters.setEndpointIdentificationAlgorithm("HTTPS");
        if (!isLiteral) {
            parameters.setServerNames(List.of(new SNIHostName(peer)));
        }
        engine.setSSLParameters(parameters);
        return engine;
    }
}
