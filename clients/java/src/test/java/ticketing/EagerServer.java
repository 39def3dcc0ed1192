package ticketing;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.ByteChannel;
import java.nio.charset.StandardCharsets;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLEngine;

/** A TLS server in memory, whose response is ready to be read as soon as the handshake ends. */
final class EagerServer implements ByteChannel {
    static final String RESPONSE = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}";

    private final SSLEngine engine;
    private final ByteBuffer response = StandardCharsets.US_ASCII.encode(RESPONSE);
    private final ByteBuffer output = ByteBuffer.allocate(1 << 16);

    EagerServer(SSLContext context) {
        // A lifetime above a week stops the session ticket, which would precede the response.
        context.getServerSessionContext().setSessionTimeout(Integer.MAX_VALUE);
        engine = context.createSSLEngine();
        engine.setUseClientMode(false);
    }

    @Override
    public int write(ByteBuffer records) throws IOException {
        int count = records.remaining();
        while (records.hasRemaining()) {
            engine.unwrap(records, ByteBuffer.allocate(1 << 16));
            for (Runnable task = engine.getDelegatedTask(); task != null; task = engine.getDelegatedTask()) {
                task.run();
            }
            int produced;
            do {
                produced = engine.wrap(response, output).bytesProduced();
            } while (produced > 0);
        }
        return count;
    }

    @Override
    public int read(ByteBuffer target) {
        int count = output.position();
        target.put(output.flip());
        output.clear();
        return count;
    }

    @Override
    public boolean isOpen() {
        return true;
    }

    @Override
    public void close() { }
}
