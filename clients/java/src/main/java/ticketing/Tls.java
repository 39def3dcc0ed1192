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

/** The TLS layer of one {@link Connection}. One thread at a time uses it. */
final class Tls {
    /** The type of a DNS name among a certificate's alternative names. */
    private static final Integer DNS_NAME = 2;

    private final SSLEngine engine;
    /** The JDK refuses to compare a name that has an underscore, so this class compares it. */
    private final boolean checksName;
    private final ByteBuffer encrypted;
    private final ByteBuffer received;
    private final ByteBuffer decrypted;
    private boolean isVerified;
    private boolean isAtEnd;

    Tls(SSLContext context, Url url) {
        String peer = url.host().replaceFirst("\\.$", "");
        checksName = peer.contains("_");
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

    /** Returns true if only {@link #shakeHands} can make progress. */
    boolean isHandshaking() {
        return !isVerified || !isEngineReady();
    }

    boolean isAtEnd() {
        return isAtEnd;
    }

    boolean hasOutput() {
        return encrypted.hasRemaining();
    }

    /** Continues the handshake until it ends or has to wait for the socket. It may block. */
    void shakeHands(ByteChannel channel, ByteArrayOutputStream input) throws IOException {
        boolean hasProgressed;
        do {
            hasProgressed = write(channel, ByteBuffer.allocate(0));
            hasProgressed |= read(channel, input);
            for (Runnable task = engine.getDelegatedTask(); task != null; task = engine.getDelegatedTask()) {
                task.run();
                hasProgressed = true;
            }
        } while (hasProgressed && !isAtEnd && !isEngineReady());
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
        int count = channel.read(received);
        received.flip();
        decrypted.clear();
        SSLEngineResult result = engine.unwrap(received, decrypted);
        received.compact();
        // A server can send data with its last handshake message.
        if (!isVerified && decrypted.position() > 0) {
            verify();
        }
        input.write(decrypted.array(), 0, decrypted.position());
        boolean hasProgressed = count > 0 || result.bytesConsumed() > 0;
        isAtEnd = count < 0 && !hasProgressed || engine.isInboundDone();
        return hasProgressed;
    }

    /** Compares a host name with a certificate's name, whose first label may be a wildcard (RFC 9525). */
    static boolean matches(String host, String pattern) {
        boolean isWildcard = pattern.matches("\\*(\\.[^.]+){2,}");
        return pattern.equalsIgnoreCase(isWildcard ? host.replaceFirst("^[^.]+", "*") : host);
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
