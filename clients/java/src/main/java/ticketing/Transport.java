package ticketing;

import com.google.gson.Gson;
import com.google.gson.JsonParseException;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.nio.file.Files;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;

/** Posts single requests, and holds the state that all calls of a client share. */
final class Transport {
    private static final Gson GSON = new Gson();
    private static final System.Logger LOG = System.getLogger("ticketing");
    /** For all nodes to load a new secret. */
    private static final long ROTATION_GRACE_MS = 10_000;

    final List<String> urls;
    /** The index of the node that last responded. */
    final AtomicInteger preferred = new AtomicInteger();
    /** Unbounded and private, so that neither long polls nor the application's tasks delay a renewal. */
    final ExecutorService threads = Executors.newCachedThreadPool(Transport::daemon);
    private final Config config;
    private final LongSupplier clock;
    private final HttpClient.Builder builder;
    private final AtomicLong nextWarning = new AtomicLong(Long.MIN_VALUE);
    private volatile String secret;
    private volatile HttpClient http;
    private volatile boolean mayHaveIdleConnections;
    /** The API has responded at least once. */
    private volatile boolean isReached;
    /** A server has accepted the secret since the last refusal. */
    private volatile boolean isAccepted;
    private long graceUntil = Long.MIN_VALUE;
    private long nextDiscard = Long.MIN_VALUE;

    /**
     * The result of one copy of a request.
     *
     * @param reply the body of a 200 or of an error from the API, or null
     * @param failure a description, if there is no reply
     * @param isRotating true if the server refused the secret, but a rotation may be in progress
     */
    record Response(Reply reply, String failure, boolean isRotating) { }

    Transport(Config config, LongSupplier clock) {
        this.config = config;
        this.clock = clock;
        urls = config.baseUrls();
        secret = config.readSecret();
        // With HTTP/1.1, a second copy uses another connection, which a load balancer can route to another
        // node.
        builder = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).executor(threads)
                .proxy(HttpClient.Builder.NO_PROXY).connectTimeout(Duration.ofSeconds(5));
        http = (config.caFile == null ? builder : builder.sslContext(config.sslContext())).build();
    }

    static Thread daemon(Runnable task) {
        var thread = new Thread(task, "ticketing");
        thread.setDaemon(true);
        return thread;
    }

    /** Returns monotonic milliseconds. */
    long now() {
        return clock.getAsLong();
    }

    /**
     * Posts one copy. Once there is a connection, it asks {@code maySend} before it sends the body, without
     * which the server cannot execute the request.
     */
    Response post(int node, String operation, Map<String, Object> body, BooleanSupplier maySend)
            throws InterruptedException {
        String used = secret;
        var content = BodyPublishers.ofString(GSON.toJson(body));
        var isConnected = new AtomicBoolean();
        var guarded = BodyPublishers.fromPublisher(subscriber -> {
            isConnected.set(true);
            (maySend.getAsBoolean() ? content : BodyPublishers.noBody()).subscribe(subscriber);
        }, content.contentLength());
        var request = HttpRequest.newBuilder(URI.create(urls.get(node) + "/v1/" + operation))
                .header("Content-Type", "application/json").POST(guarded);
        if (!used.isEmpty()) {
            request.header("Authorization", "Bearer " + used);
        }
        long sent = now();
        try {
            // sendAsync would deliver the response through the common pool, which the application may
            // saturate.
            var response = http.send(request.build(), HttpResponse.BodyHandlers.ofString());
            mayHaveIdleConnections = true;
            int status = response.statusCode();
            Reply reply = parse(response.body());
            if (reply == null || (reply.code == null ? status != 200 : status < 400)) {
                return new Response(null, "unexpected response with HTTP status " + status, false);
            }
            reply.sent = sent;
            isReached = true;
            if (reply.code == null || reply.code.equals("still_waiting")) {
                isAccepted = true;
            }
            return new Response(reply, null, status == 401 && mayBeRotating(used));
        } catch (IOException | IllegalArgumentException e) {
            // HttpClient reports some malformed responses with the second exception.
            if (isConnected.get()) {
                discardIdleConnections();
            }
            return new Response(null, e.toString(), false);
        }
    }

    /**
     * If one connection has died silently, as in a load balancer's failover, the idle ones may have too.
     * Trying them one by one could use up a lease. Only a new HttpClient has a new pool, and the old one
     * keeps a thread until it is garbage collected, so this happens at most every 5 s.
     */
    synchronized void discardIdleConnections() {
        if (mayHaveIdleConnections && now() >= nextDiscard) {
            nextDiscard = now() + 5000;
            try {
                http = builder.build();
                mayHaveIdleConnections = false;
            } catch (UncheckedIOException | InternalError e) {
                // The process has no file descriptor left, so the old pool is the only one that can work.
            }
        }
    }

    /** Returns the error for a request that got no final response. */
    TicketingException unavailable(String failure) {
        String hint = isReached ? "" : " (check the URL's scheme and port against the server's listen-http)";
        return new TicketingException.Unavailable(failure + hint);
    }

    void warn(String operation, String failure) {
        long next = nextWarning.get();
        if (now() >= next && nextWarning.compareAndSet(next, now() + 60_000)) {
            LOG.log(System.Logger.Level.WARNING, "retrying " + operation + ": " + failure);
        }
    }

    private static Reply parse(String body) {
        try {
            return GSON.fromJson(body, Reply.class);
        } catch (JsonParseException | NumberFormatException e) {
            return null;
        }
    }

    /**
     * Returns true to retry after a server refused a secret. Nodes load a new secret one by one, so a secret
     * that has worked or has just changed gets a grace period.
     */
    private synchronized boolean mayBeRotating(String refused) {
        if (!reloadSecret().equals(refused) || isAccepted) {
            graceUntil = now() + ROTATION_GRACE_MS;
        }
        isAccepted = false;
        return now() < graceUntil;
    }

    /** Returns the current secret. A pipe can be read only once. */
    private String reloadSecret() {
        try {
            if (config.secretFile != null && Files.isRegularFile(config.secretFile)) {
                secret = config.readSecret();
            }
        } catch (IllegalArgumentException e) {
            // The file is being rewritten, so the old secret stays in use.
        }
        return secret;
    }
}
