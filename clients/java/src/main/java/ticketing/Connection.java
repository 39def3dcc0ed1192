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

/**
 * An HTTP/1.1 connection that runs on the {@link Loop}, and carries one request at a time.
 *
 * <p>The JDK's HttpClient does not fit. On Java 17 it cannot be closed, and it stops for good when it cannot
 * start a thread. A request needs either a thread or the common pool, and a DNS lookup.
 */
final class Connection {
    /** It was opened for a long poll or a watch, so its handshake can wait. */
    final boolean isForWaiter;
    /** Orders connections by age. */
    long sequence;
    /** Null without TLS. */
    private final Tls tls;
    private final Handshakes handshakes;
    private final ByteBuffer received;
    private final ByteArrayOutputStream input = new ByteArrayOutputStream();
    private SocketChannel channel;
    private SelectionKey key;
    private ByteBuffer request;
    private BiConsumer<HttpResponse, Throwable> listener;
    private boolean isAtEnd;
    private boolean isSuspended;

    Connection(Tls tls, Handshakes handshakes, boolean isForWaiter) {
        this.tls = tls;
        this.handshakes = handshakes;
        this.isForWaiter = isForWaiter;
        int size = isForWaiter ? 2048 : 16_384;
        received = ByteBuffer.allocate(tls == null ? size : 0);
    }

    /**
     * Sends a request, whose position advances only once the server can receive it. The listener gets the
     * response or the failure.
     */
    void send(ByteBuffer bytes, BiConsumer<HttpResponse, Throwable> onResult) {
        request = bytes;
        listener = onResult;
        if (key == null || !bytes.hasRemaining() || isSuspended || isHandshaking()) {
            return;
        }
        try {
            write();
            if (!request.hasRemaining() && !hasOutput()) {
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
        channel.setOption(StandardSocketOptions.TCP_NODELAY, true);
        channel.configureBlocking(false);
        key = loop.register(channel, this);
        if (channel.connect(address)) {
            key.interestOps(SelectionKey.OP_WRITE);
        }
    }

    void close() {
        closeQuietly(channel);
        if (isSuspended) {
            handshakes.remove(this);
        }
    }

    static void closeQuietly(Closeable resource) {
        try (resource) {
            return;
        } catch (IOException e) {
            // The descriptor is freed regardless.
        }
    }

    /** Returns true while a request is in flight. An idle connection has an empty one. */
    boolean isBusy() {
        return channel.isOpen() && request.capacity() > 0;
    }

    /** Returns true while {@link Handshakes} owns the TLS layer, so the loop must not touch it. */
    boolean isSuspended() {
        return isSuspended;
    }

    /** Returns true once the server's certificate has been accepted. */
    boolean isVerified() {
        return tls.isVerified();
    }

    /** Does what the channel is ready for. */
    void advance() {
        if (!channel.isOpen() || isSuspended) {
            return;
        }
        try {
            if (!channel.finishConnect()) {
                return;
            }
            transfer();
        } catch (IOException | RuntimeException e) {
            report(e);
            return;
        }
        report(null);
        // The listener may have reused this connection, and so advanced it.
        if (channel.isOpen() && !isSuspended && isHandshaking()) {
            isSuspended = true;
            key.interestOps(0);
            handshakes.add(this);
        }
    }

    /** Runs one step of the handshake on a helper thread, and returns its failure or null. */
    Throwable shakeHands() {
        try {
            tls.shakeHands(channel, input);
            return null;
        } catch (IOException | RuntimeException | Error e) {
            return e;
        }
    }

    /** Follows {@link #shakeHands}. */
    void resume(Throwable failure) {
        isSuspended = false;
        if (!channel.isOpen()) {
            return;
        }
        isAtEnd = tls.isAtEnd();
        if (failure != null || isAtEnd) {
            report(failure);
        } else if (isHandshaking()) {
            awaitChannel();
        } else {
            advance();
        }
    }

    private void transfer() throws IOException {
        boolean hasProgressed = true;
        while (hasProgressed && !isAtEnd && !isHandshaking() && input.size() <= HttpResponse.MAX_BYTES) {
            hasProgressed = write();
            hasProgressed |= read();
        }
        awaitChannel();
    }

    private void awaitChannel() {
        key.interestOps(SelectionKey.OP_READ | (hasOutput() ? SelectionKey.OP_WRITE : 0));
    }

    /** Passes a complete response or a failure to the listener. A response counts even if a reset follows. */
    private void report(Throwable ioFailure) {
        Throwable failure = ioFailure;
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

    private boolean isHandshaking() {
        return tls != null && tls.isHandshaking();
    }

    private boolean hasOutput() {
        return tls == null ? request.hasRemaining() : tls.hasOutput();
    }

    /** Returns true if another call may make progress, like {@link #read}. */
    private boolean write() throws IOException {
        if (tls != null) {
            return tls.write(channel, request);
        }
        return request.hasRemaining() && channel.write(request) > 0;
    }

    private boolean read() throws IOException {
        if (tls != null) {
            boolean hasProgressed = tls.read(channel, input);
            isAtEnd = tls.isAtEnd();
            return hasProgressed;
        }
        received.clear();
        isAtEnd = channel.read(received) < 0;
        input.write(received.array(), 0, received.position());
        return !received.hasRemaining(); // Otherwise the socket is drained.
    }
}
