package ticketing;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.ByteChannel;
import java.security.cert.CertificateParsingException;
import java.security.cert.X509Certificate;
import java.util.List;
import javax.net.ssl.SNIHostName;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.SSLEngineResult;
import javax.net.ssl.SSLPeerUnverifiedException;

/**
 * The TLS layer of one {@link Connection}. One thread at a time uses it.
 *
 * <p>Everything up to the server's first data counts as the handshake, which the {@link Loop} must not run.
 * Session tickets precede that data. For each, the engine takes the locks of the session cache and of
 * SecureRandom, which callers also take.
 */
final class Tls {
    /** The type of a DNS name among a certificate's alternative names. */
    private static final Integer DNS_NAME = 2;

    private final SSLContext context;
    private final Url url;
    /** The JDK refuses to compare a name that has an underscore, so this class compares it. */
    private final boolean checksName;
    /** Null until the handshake starts. */
    private SSLEngine engine;
    private ByteBuffer encrypted = ByteBuffer.allocate(0);
    private ByteBuffer received;
    private ByteBuffer decrypted;
    private boolean isVerified;
    private boolean hasData;
    /** {@link #read} has left input for {@link #shakeHands}. */
    private boolean hasHandshakeInput;
    private boolean isAtEnd;

    Tls(SSLContext context, Url url) {
        this.context = context;
        this.url = url;
        checksName = url.host().contains("_");
    }

    /** Returns true if only {@link #shakeHands} can make progress. */
    boolean isHandshaking() {
        return !isVerified || hasHandshakeInput || !isEngineReady();
    }

    boolean isVerified() {
        return isVerified;
    }

    boolean isAtEnd() {
        return isAtEnd;
    }

    boolean hasOutput() {
        return encrypted.hasRemaining();
    }

    /** Continues the handshake until it ends or has to wait for the socket. It may block. */
    void shakeHands(ByteChannel channel, ByteArrayOutputStream input) throws IOException {
        if (engine == null) {
            createEngine();
        }
        boolean hasProgressed;
        do {
            hasProgressed = write(channel, ByteBuffer.allocate(0));
            hasProgressed |= decrypt(channel, input);
            for (Runnable task = engine.getDelegatedTask(); task != null; task = engine.getDelegatedTask()) {
                task.run();
                hasProgressed = true;
            }
        } while (hasProgressed && !isAtEnd && !(hasData && isEngineReady()));
        if (isEngineReady() && !isAtEnd) {
            verify();
        }
    }

    /** Returns true after any progress, like {@link #read}. */
    boolean write(ByteChannel channel, ByteBuffer bytes) throws IOException {
        if (!encrypted.hasRemaining()) {
            encrypted.clear();
            engine.wrap(bytes, encrypted);
            encrypted.flip();
        }
        return channel.write(encrypted) > 0;
    }

    boolean read(ByteChannel channel, ByteArrayOutputStream input) throws IOException {
        if (hasData) {
            return decrypt(channel, input);
        }
        hasHandshakeInput = channel.read(received) != 0;
        return false;
    }

    /** Compares a host name with a certificate's name, whose first label may be a wildcard (RFC 9525). */
    static boolean matches(String host, String pattern) {
        boolean isWildcard = pattern.matches("\\*(\\.[^.]+){2,}");
        return pattern.equalsIgnoreCase(isWildcard ? host.replaceFirst("^[^.]+", "*") : host);
    }

    private void createEngine() {
        String peer = url.host().replaceFirst("\\.$", "");
        engine = context.createSSLEngine(peer, url.port());
        engine.setUseClientMode(true);
        if (checksName) {
            Undocumented.offerServerName(engine, peer);
        } else {
            var parameters = engine.getSSLParameters();
            parameters.setEndpointIdentificationAlgorithm("HTTPS");
            if (!url.isLiteral()) {
                parameters.setServerNames(List.of(new SNIHostName(peer)));
            }
            engine.setSSLParameters(parameters);
        }
        int size = engine.getSession().getPacketBufferSize();
        encrypted = ByteBuffer.allocate(size).flip();
        received = ByteBuffer.allocate(size);
        decrypted = ByteBuffer.allocate(size);
    }

    private boolean decrypt(ByteChannel channel, ByteArrayOutputStream input) throws IOException {
        // Input that has been read comes first, because a reset may follow it.
        int count = hasHandshakeInput ? received.position() : channel.read(received);
        boolean hasProgressed = hasHandshakeInput || count > 0;
        hasHandshakeInput = false;
        received.flip();
        decrypted.clear();
        SSLEngineResult result = engine.unwrap(received, decrypted);
        received.compact();
        hasData |= decrypted.position() > 0;
        // A server can send data with its last handshake message.
        if (!isVerified && hasData) {
            verify();
        }
        input.write(decrypted.array(), 0, decrypted.position());
        hasProgressed |= result.bytesConsumed() > 0;
        isAtEnd = count < 0 && !hasProgressed || engine.isInboundDone();
        return hasProgressed;
    }

    private boolean isEngineReady() {
        return engine.getHandshakeStatus() == SSLEngineResult.HandshakeStatus.NOT_HANDSHAKING;
    }

    /** Follows the handshake, in which the engine has checked the chain. */
    private void verify() throws IOException {
        if (checksName) {
            checkName();
        }
        isVerified = true;
    }

    private void checkName() throws IOException {
        String host = engine.getPeerHost();
        var certificate = (X509Certificate) engine.getSession().getPeerCertificates()[0];
        try {
            var names = certificate.getSubjectAlternativeNames();
            if (names == null || names.stream()
                    .noneMatch(name -> DNS_NAME.equals(name.get(0)) && matches(host, (String) name.get(1)))) {
                throw new SSLPeerUnverifiedException("the server's certificate does not name " + host);
            }
        } catch (CertificateParsingException e) {
            throw new IOException("cannot read the names in the server's certificate", e);
        }
    }
}
