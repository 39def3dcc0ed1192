package ticketing;

import java.io.ByteArrayOutputStream;
import java.io.Closeable;
import java.io.EOFException;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.ProtocolException;
import java.net.StandardSocketOptions;
import java.nio.ByteBuffer;
import java.nio.channels.SelectionKey;
import java.nio.channels.SocketChannel;
import java.nio.charset.StandardCharsets;
import java.util.function.BiConsumer;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.SSLEngineResult;

/**
 * An HTTP/1.1 connection that runs on the {@link Loop}, and carries one request at a time.
 *
 * <p>The JDK's HttpClient does not fit. On Java 17 it cannot be closed, and it stops for good when it cannot
 * start a thread. A request needs either a thread or the common pool, and a DNS lookup.
 */
final class Connection {
    private static final int MAX_RESPONSE_BYTES = 1 << 20;

    /** Orders connections by age. */
    long sequence;
    /** The connection is waiting for this process, not for the server. */
    boolean isDeferred;
    /** Null without TLS. */
    private final SSLEngine tls;
    private final ByteBuffer encrypted;
    private final ByteBuffer received;
    private final ByteBuffer decrypted;
    private final ByteArrayOutputStream input = new ByteArrayOutputStream();
    private SocketChannel channel;
    private SelectionKey key;
    private ByteBuffer request;
    private BiConsumer<HttpResponse, Exception> listener;
    private boolean isAtEnd;
    private boolean mayDefer;

    Connection(SSLEngine tls, boolean isUrgent) {
        mayDefer = tls != null && !isUrgent;
        this.tls = tls;
        int size = tls == null ? 0 : tls.getSession().getPacketBufferSize();
        encrypted = ByteBuffer.allocate(size).flip();
        received = ByteBuffer.allocate(Math.max(size, isUrgent ? 16_384 : 2048));
        decrypted = ByteBuffer.allocate(size);
    }

    /**
     * Sends a request, whose position advances only once the server can receive it. The listener gets the
     * response or the failure.
     */
    void send(ByteBuffer bytes, BiConsumer<HttpResponse, Exception> onResult) {
        request = bytes;
        listener = onResult;
        if (key == null || !bytes.hasRemaining()) {
            return;
        }
        try {
            write();
            if (!request.hasRemaining() && !encrypted.hasRemaining()) {
                return;
            }
        } catch (IOException | RuntimeException e) {
            // The next step meets the failure again, and reports it.
        }
        key.interestOps(SelectionKey.OP_READ | SelectionKey.OP_WRITE);
    }

    /** Follows the first {@link #send}. */
    void connect(Loop loop, InetSocketAddress address) throws IOException {
        channel = SocketChannel.open();
        channel.setOption(StandardSocketOptions.TCP_NODELAY, true).configureBlocking(false);
        key = loop.register(channel, this);
        if (channel.connect(address)) {
            key.interestOps(SelectionKey.OP_WRITE);
        }
    }

    void close() {
        closeQuietly(channel);
    }

    static void closeQuietly(Closeable resource) {
        try (resource) {
            return;
        } catch (IOException e) {
            // The descriptor is freed regardless.
        }
    }

    /** Returns true if the next step is part of a costly handshake that can wait. */
    boolean defer() {
        isDeferred = mayDefer;
        return isDeferred;
    }

    void advance() {
        isDeferred = false;
        if (!channel.isOpen()) {
            return;
        }
        Exception failure = null;
        try {
            if (!channel.finishConnect()) {
                return;
            }
            for (boolean hasProgressed = true; hasProgressed && !isAtEnd;) {
                hasProgressed = write() | read();
                if (input.size() > MAX_RESPONSE_BYTES) {
                    throw new ProtocolException("the response is larger than 1 MiB");
                }
            }
            mayDefer &= request.position() == 0;
            boolean hasOutput = (tls == null ? request : encrypted).hasRemaining();
            key.interestOps(SelectionKey.OP_READ | (hasOutput ? SelectionKey.OP_WRITE : 0));
        } catch (IOException | RuntimeException e) {
            failure = e;
        }
        // A complete response counts even if a reset follows it.
        HttpResponse response = null;
        try {
            response = HttpResponse.parse(input.toString(StandardCharsets.ISO_8859_1), isAtEnd);
        } catch (ProtocolException e) {
            failure = e;
        }
        if (response == null && failure == null && isAtEnd) {
            failure = new EOFException("the connection closed before the response was complete");
        }
        if (response != null || failure != null) {
            input.reset();
            listener.accept(response, failure);
        }
    }

    /** Returns true after any progress, like {@link #read}. */
    private boolean write() throws IOException {
        if (tls == null) {
            return request.hasRemaining() && channel.write(request) > 0;
        }
        if (!encrypted.hasRemaining()) {
            // The engine takes nothing from the request until it has verified the server.
            tls.wrap(request, encrypted.clear());
            encrypted.flip();
        }
        return channel.write(encrypted) > 0;
    }

    private boolean read() throws IOException {
        int count = channel.read(received);
        boolean hasProgressed = count > 0;
        if (tls == null) {
            input.write(received.array(), 0, received.position());
            hasProgressed = !received.hasRemaining(); // Otherwise the socket is drained.
            received.clear();
        } else {
            SSLEngineResult result = tls.unwrap(received.flip(), decrypted.clear());
            received.compact();
            input.write(decrypted.array(), 0, decrypted.position());
            hasProgressed |= result.bytesConsumed() > 0;
            for (Runnable task; (task = tls.getDelegatedTask()) != null; hasProgressed = true) {
                task.run();
            }
        }
        isAtEnd = count < 0 && !hasProgressed || tls != null && tls.isInboundDone();
        return hasProgressed;
    }
}
