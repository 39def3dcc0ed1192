package ticketing;

import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpsConfigurator;
import com.sun.net.httpserver.HttpsServer;
import java.io.ByteArrayOutputStream;
import java.io.DataInputStream;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.URI;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.security.SecureRandom;
import java.security.cert.CertPathValidator;
import java.security.cert.PKIXBuilderParameters;
import java.security.cert.PKIXRevocationChecker;
import java.security.cert.X509Certificate;
import java.util.ArrayList;
import java.util.Base64;
import java.util.Collections;
import java.util.HexFormat;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.FutureTask;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import javax.net.ssl.CertPathTrustManagerParameters;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLException;
import javax.net.ssl.SSLSession;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** The server's certificate names locks.test and my_locks.test, and no IP address. */
class TlsTest extends Fixture {
    private static final String PASSWORD = "password";
    private static final Host.Resolver LOOPBACK = name -> InetAddress.getAllByName("127.0.0.1");
    private static KeyStore keys;
    private static KeyStore roots;
    private static Path caFile;

    private final Semaphore mayVerify = new Semaphore(0);
    private SSLContext jvmDefault;

    @BeforeAll
    static void issueCertificate(@TempDir Path directory) throws Exception {
        Path store = directory.resolve("keys.p12");
        generateKey(store, "-alias", "ca", "-dname", "CN=ca", "-ext", "bc:c");
        // Keytool takes a name with an underscore only as DER.
        String names = "301b820a" + hex("locks.test") + "820d" + hex("my_locks.test");
        generateKey(store, "-alias", "node", "-dname", "CN=node", "-signer", "ca",
                "-ext", "2.5.29.17=" + names);
        keys = KeyStore.getInstance(store.toFile(), PASSWORD.toCharArray());
        var ca = keys.getCertificate("ca");
        keys.deleteEntry("ca");
        roots = KeyStore.getInstance("PKCS12");
        roots.load(null, null);
        roots.setCertificateEntry("ca", ca);
        caFile = Files.writeString(directory.resolve("ca.pem"), "-----BEGIN CERTIFICATE-----\n"
                + Base64.getMimeEncoder().encodeToString(ca.getEncoded()) + "\n-----END CERTIFICATE-----\n");
    }

    private static String hex(String text) {
        return HexFormat.of().formatHex(text.getBytes(StandardCharsets.US_ASCII));
    }

    private static void generateKey(Path store, String... arguments) throws Exception {
        var command = new ArrayList<>(List.of(System.getProperty("java.home") + "/bin/keytool", "-genkeypair",
                "-keyalg", "EC", "-keystore", store.toString(), "-storepass", PASSWORD));
        command.addAll(List.of(arguments));
        Process keytool = new ProcessBuilder(command).redirectErrorStream(true).start();
        String output = new String(keytool.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        assertEquals(0, keytool.waitFor(), output);
    }

    private static SSLContext serverContext() throws Exception {
        var managers = KeyManagerFactory.getInstance("PKIX");
        managers.init(keys, PASSWORD.toCharArray());
        var context = SSLContext.getInstance("TLS");
        context.init(managers.getKeyManagers(), null, null);
        return context;
    }

    @BeforeEach
    void serveTls() throws Exception {
        jvmDefault = SSLContext.getDefault();
        var https = HttpsServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        https.setHttpsConfigurator(new HttpsConfigurator(serverContext()));
        https.setExecutor(task -> Transport.daemon(task).start()); // A blocked handshake occupies a thread.
        server.close();
        server = new MockServer(https);
    }

    @AfterEach
    void restoreJvmDefault() {
        SSLContext.setDefault(jvmDefault);
        mayVerify.release(1000);
    }

    private static void trustByDefault(TrustManager... managers) throws Exception {
        var context = SSLContext.getInstance("TLS");
        context.init(null, managers, null);
        SSLContext.setDefault(context);
    }

    /** Makes each full handshake wait for a permit. */
    private void trustSlowly() throws Exception {
        trustByDefault(new X509TrustManager() {
            @Override
            public void checkServerTrusted(X509Certificate[] chain, String type) {
                mayVerify.acquireUninterruptibly();
            }

            @Override
            public void checkClientTrusted(X509Certificate[] chain, String type) { }

            @Override
            public X509Certificate[] getAcceptedIssuers() {
                return new X509Certificate[0];
            }
        });
    }

    private static void forgetSessions() throws Exception {
        var sessions = SSLContext.getDefault().getClientSessionContext();
        for (byte[] id : Collections.list(sessions.getIds())) {
            Optional.ofNullable(sessions.getSession(id)).ifPresent(SSLSession::invalidate);
        }
    }

    private Config config(String name, Path ca) {
        return new Config().urls("https://" + name + ":" + server.port() + "/a").caFile(ca);
    }

    private void connect(String name, Path ca) {
        client = new Client(config(name, ca), host(LOOPBACK));
    }

    private void watch() {
        Transport.daemon(new FutureTask<>(() -> client.watch("k").next())).start();
    }

    @Test
    void byteOrderMarksInACaFileAreIgnored(@TempDir Path directory) throws Exception {
        String marked = "\ufeff" + Files.readString(caFile);
        // Concatenated files also have a mark in the middle.
        connect("locks.test", Files.writeString(directory.resolve("marked.pem"), "\ufeff# CAs\n" + marked));
        watch();
        server.expect("watch");
    }

    /** Takes a lock on a connection that then closes, so that its renewal needs a full handshake. */
    private Ticket holdAndDisconnect(LockOptions options) throws Exception {
        mayVerify.release();
        var pending = call(() -> client.acquire("k", options));
        var request = server.expect("acquire");
        request.http().getResponseHeaders().add("Connection", "close");
        request.grant("7", 30);
        Ticket ticket = pending.get();
        forgetSessions();
        return ticket;
    }

    /** Returns the failure of one request, which must not have reached the server. */
    private String refusal(String name, Path ca) throws Exception {
        var transport = new Transport(config(name, ca), host(LOOPBACK));
        var failure = new CompletableFuture<Throwable>();
        var request = new HttpRequest(transport, transport.nodes.preferred(), "watch", "secret",
                ByteBuffer.allocate(0), (response, error) -> failure.complete(error));
        transport.loop.execute(request::start);
        assertInstanceOf(SSLException.class, failure.get());
        assertFalse(request.isSent());
        transport.close();
        return failure.get().getMessage();
    }

    @Test
    void onlyACertificateForTheHostGetsTheSecret() throws Exception {
        var trust = TrustManagerFactory.getInstance("PKIX");
        trust.init(roots);
        trustByDefault(trust.getTrustManagers());
        for (Path ca : new Path[] {caFile, null}) {
            for (String name : List.of("other.test", "other_locks.test", "127.0.0.1")) {
                String message = refusal(name, ca);
                assertTrue(message.matches(".*(does not name|No subject alternative).*"), message);
            }
            for (String name : List.of("locks.test", "MY_locks.test", "my_locks.test.")) {
                connect(name, ca);
                expectSilence();
            }
        }
    }

    @Test
    void responseThatFollowsTheHandshakeIsReadOnlyFromTheNamedHost() throws Exception {
        SSLContext context = config("locks.test", caFile).sslContext();
        var input = new ByteArrayOutputStream();
        var wrong = new Tls(context, Url.parse("https://other_locks.test"));
        assertThrows(SSLException.class, () -> wrong.shakeHands(new EagerServer(serverContext()), input));
        assertEquals(0, input.size());
        var right = new Tls(context, Url.parse("https://my_locks.test"));
        right.shakeHands(new EagerServer(serverContext()), input);
        assertEquals(EagerServer.RESPONSE, input.toString(StandardCharsets.US_ASCII));
    }

    @Test
    void nameWithAnUnderscoreStillNeedsATrustedChain() throws Exception {
        assertTrue(refusal("my_locks.test", null).contains("PKIX"));
    }

    @Test
    void nameWithAnUnderscoreIsSentForSni() throws Exception {
        try (var listener = new ServerSocket(0, 1, InetAddress.getByName("127.0.0.1"))) {
            var config = new Config().urls("https://my_locks.test:" + listener.getLocalPort());
            client = new Client(config, host(LOOPBACK));
            watch();
            try (var connection = listener.accept()) {
                var input = new DataInputStream(connection.getInputStream());
                input.skipNBytes(3);
                byte[] hello = input.readNBytes(input.readUnsignedShort());
                assertTrue(new String(hello, StandardCharsets.ISO_8859_1).contains("my_locks.test"));
            }
        }
    }

    @Test
    void providerThatTakesOnlyAnSniHostNameStillChecksEveryName() throws Exception {
        SSLContext context = StrictEngine.around(config("locks.test", caFile).sslContext());
        for (String name : List.of("locks.test", "my_locks.test")) {
            var input = new ByteArrayOutputStream();
            var right = new Tls(context, Url.parse("https://" + name));
            right.shakeHands(new EagerServer(serverContext()), input);
            assertEquals(EagerServer.RESPONSE, input.toString(StandardCharsets.US_ASCII));
            var wrong = new Tls(context, Url.parse("https://other" + name));
            assertThrows(SSLException.class, () -> wrong.shakeHands(new EagerServer(serverContext()), input));
        }
    }

    @Test
    void wildcardCoversExactlyOneLabel() {
        assertTrue(Tls.matches("my_node.locks.test", "*.LOCKS.test"));
        assertFalse(Tls.matches("a.my_node.locks.test", "*.locks.test"));
        assertFalse(Tls.matches("my_locks.test", "*.my_locks.test"));
        assertFalse(Tls.matches("my_locks.test", "*.test"));
        assertFalse(Tls.matches("my_locks", "*"));
    }

    @Test
    void silentRevocationServerDelaysNoLoss() throws Exception {
        try (var responder = new ServerSocket(0, 1, InetAddress.getByName("127.0.0.1"))) {
            var checker = (PKIXRevocationChecker) CertPathValidator.getInstance("PKIX")
                    .getRevocationChecker();
            checker.setOcspResponder(URI.create("http://127.0.0.1:" + responder.getLocalPort()));
            checker.setOptions(Set.of(PKIXRevocationChecker.Option.SOFT_FAIL,
                    PKIXRevocationChecker.Option.NO_FALLBACK));
            var parameters = new PKIXBuilderParameters(roots, null);
            parameters.addCertPathChecker(checker);
            var trust = TrustManagerFactory.getInstance("PKIX");
            trust.init(new CertPathTrustManagerParameters(parameters));
            trustByDefault(trust.getTrustManagers());
            connect("locks.test", null);
            var pending = call(() -> client.acquire("k", DEFAULTS));
            try (var first = responder.accept()) {
                String failure = "HTTP/1.1 503 Unavailable\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
                first.getOutputStream().write(failure.getBytes(StandardCharsets.US_ASCII));
                var request = server.expect("acquire");
                request.http().getResponseHeaders().add("Connection", "close");
                request.grant("7", 30);
            }
            var lost = pending.get().lost();
            forgetSessions();
            clock.addAndGet(10_000);
            try (var silent = responder.accept()) {
                clock.addAndGet(20_000);
                // The JDK gives up on the responder after 15 s.
                assertEquals(Loss.EXPIRED, lost.get(10, TimeUnit.SECONDS));
                assertTrue(silent.isConnected());
            }
        }
    }

    /** Every acquire makes a UUID, and all default instances of SecureRandom share one lock. */
    @Test
    void loopNeverUsesSecureRandom() throws Exception {
        Set<Thread> users = ConcurrentHashMap.newKeySet();
        var random = new SecureRandom() {
            private static final long serialVersionUID = 1;

            @Override
            public void nextBytes(byte[] bytes) {
                users.add(Thread.currentThread());
                super.nextBytes(bytes);
            }
        };
        var trust = TrustManagerFactory.getInstance("PKIX");
        trust.init(roots);
        var context = SSLContext.getInstance("TLS");
        context.init(null, trust.getTrustManagers(), random);
        SSLContext.setDefault(context);
        var transport = new Transport(config("locks.test", null), host(LOOPBACK));
        var loop = new CompletableFuture<Thread>();
        var request = new HttpRequest(transport, transport.nodes.preferred(), "watch", "",
                StandardCharsets.US_ASCII.encode("{\"key\":\"k\"}"),
                (response, error) -> loop.complete(Thread.currentThread()));
        transport.loop.execute(request::start);
        server.expect("watch").respond(200, "{}");
        Thread thread = loop.get();
        transport.close();
        assertFalse(users.isEmpty());
        assertFalse(users.contains(thread));
    }

    @Test
    void blockedHandshakesDelayNoFirstResponse() throws Exception {
        trustSlowly();
        connect("locks.test", null);
        mayVerify.release();
        var pending = call(() -> client.acquire("k", DEFAULTS));
        var request = server.expect("acquire");
        forgetSessions();
        for (int count = 0; count < 20; count++) {
            watch();
        }
        await(() -> mayVerify.getQueueLength() == 2);
        request.grant("7", 30);
        assertEquals(7, pending.get().token());
    }

    @Test
    void blockedHandshakesStopNoRenewalOnAnEstablishedConnection() throws Exception {
        trustSlowly();
        connect("locks.test", null);
        mayVerify.release();
        Ticket ticket = hold(DEFAULTS);
        forgetSessions();
        for (int count = 0; count < 20; count++) {
            watch();
        }
        await(mayVerify::hasQueuedThreads);
        for (int count = 0; count < 3; count++) {
            renew(ticket);
        }
        assertTrue(mayVerify.getQueueLength() <= 2);
    }

    @Test
    void renewalOvertakesTheHandshakesOfWaiters() throws Exception {
        trustSlowly();
        connect("locks.test", null);
        holdAndDisconnect(DEFAULTS);
        for (int count = 0; count < 20; count++) {
            watch();
        }
        await(() -> mayVerify.getQueueLength() == 2);
        clock.addAndGet(10_000);
        await(() -> mayVerify.getQueueLength() == 3);
    }

    @Test
    void handshakeAtTheThreadLimitNeitherWaitsForACallbackNorDelaysALoss() throws Exception {
        trustSlowly();
        connect("locks.test", null);
        var blocked = new CompletableFuture<Void>();
        var mayReturn = new CompletableFuture<Void>();
        holdAndDisconnect(DEFAULTS.maxHold(ofSeconds(1))).lost().thenRun(() -> {
            blocked.complete(null);
            mayReturn.join();
        });
        Ticket ticket = holdAndDisconnect(DEFAULTS);
        var lost = ticket.lost();
        reachThreadLimit();
        clock.set(1000);
        blocked.get();
        mayVerify.release();
        clock.set(10_000);
        var renewal = server.expect("renew");
        renewal.http().getResponseHeaders().add("Connection", "close");
        renewal.grant("7", 30);
        await(() -> ticket.remaining().toMillis() == 29_950);
        mayReturn.complete(null);
        forgetSessions();
        clock.set(20_000);
        await(mayVerify::hasQueuedThreads);
        clock.set(40_000);
        assertEquals(Loss.EXPIRED, lost.get());
    }

    /** Leaves the client with only the threads that it reserved. Idle helpers exit after 10 s. */
    private void reachThreadLimit() throws InterruptedException {
        isAtThreadLimit = true;
        await(() -> threads.stream().filter(Thread::isAlive).count() == 4);
    }
}
