package ticketing;

import com.google.gson.Gson;
import com.google.gson.JsonParseException;
import java.nio.file.Files;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Consumer;
import javax.net.ssl.SSLContext;

/** Posts single requests, and holds the state that all calls of a client share. */
final class Transport {
    static final System.Logger LOG = System.getLogger("ticketing");
    /** Starts the description of a failure that is not the server's. */
    static final String BUSY = "this process is busy";
    private static final Gson GSON = new Gson();
    /** For all nodes to load a new secret. */
    private static final long ROTATION_GRACE_MS = 10_000;

    final List<String> urls;
    final Loop loop;
    /** The index of the node that last responded. Only the loop uses it. */
    int preferred;
    private final List<Node> nodes;
    private final Config config;
    private final AtomicLong nextWarning = new AtomicLong(Long.MIN_VALUE);
    private volatile String secret;
    /** The API has responded at least once. */
    private volatile boolean isReached;
    /** A server has accepted the secret since the last refusal. */
    private volatile boolean isAccepted;
    private long graceUntil = Long.MIN_VALUE;

    /**
     * The result of one copy of a request.
     *
     * @param reply the body of a 200 or of an error from the API, or null
     * @param failure a description, if there is no reply
     * @param isRotating true if the server refused the secret, but a rotation may be in progress
     */
    record Response(Reply reply, String failure, boolean isRotating) { }

    Transport(Config config, Host host) {
        this.config = config;
        urls = config.baseUrls();
        secret = config.readSecret();
        loop = new Loop(host);
        SSLContext tls = urls.stream().anyMatch(url -> url.startsWith("https:")) ? config.sslContext() : null;
        nodes = urls.stream()
                .map(url -> new Node(loop, host.resolver(), url, url.startsWith("https:") ? tls : null))
                .toList();
    }

    static Thread daemon(Runnable task) {
        var thread = new Thread(task, "ticketing");
        thread.setDaemon(true);
        return thread;
    }

    /** Returns one copy, which is ready to start. The listener runs on the loop. */
    Node.Exchange prepare(int node, String operation, Map<String, Object> body, Consumer<Response> listener) {
        String used = secret;
        long sent = loop.now();
        return nodes.get(node).new Exchange(operation, used, GSON.toJson(body), (response, failure) -> {
            if (response == null) {
                discardIdleConnections();
                listener.accept(new Response(null, failure.toString(), false));
            } else {
                interpret(response, used, sent, listener);
            }
        });
    }

    private void interpret(HttpResponse response, String used, long sent, Consumer<Response> listener) {
        int status = response.status();
        Reply reply = parse(response.body());
        if (reply == null || (reply.code == null ? status != 200 : status < 400)) {
            listener.accept(new Response(null, "unexpected response with HTTP status " + status, false));
            return;
        }
        reply.sent = sent;
        reply.received = loop.now();
        isReached = true;
        if (reply.code == null || reply.code.equals("still_waiting")) {
            isAccepted = true;
        }
        Runnable deliver =
                () -> listener.accept(new Response(reply, null, status == 401 && mayBeRotating(used)));
        Runnable reload = () -> {
            reloadSecret();
            loop.resume(deliver);
        };
        // Reading the file may block.
        if (status != 401 || config.secretFile == null) {
            deliver.run();
        } else if (!loop.spawn(reload)) {
            reload.run();
        }
    }

    /**
     * If one connection has died silently, as in a load balancer's failover, the idle ones may have too.
     * Trying them one by one could use up a lease.
     */
    void discardIdleConnections() {
        nodes.forEach(Node::discardIdleConnections);
    }

    void close() {
        loop.resume(() -> nodes.forEach(Node::close));
        loop.close();
    }

    /** Returns the error for a request that got no final response. */
    TicketingException unavailable(String failure) {
        String hint = isReached || failure.contains(BUSY) ? ""
                : " (check the URL's scheme and port against the server's listen-http)";
        return new TicketingException.Unavailable(failure + hint);
    }

    void warn(String operation, String failure) {
        long next = nextWarning.get();
        if (loop.now() >= next && nextWarning.compareAndSet(next, loop.now() + 60_000)) {
            log("retrying " + operation + ": " + failure);
        }
    }

    /** Logs a warning from another thread, because the application's handler may block. */
    void log(String message) {
        loop.callback(() -> LOG.log(System.Logger.Level.WARNING, message));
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
    private boolean mayBeRotating(String refused) {
        if (!secret.equals(refused) || isAccepted) {
            graceUntil = loop.now() + ROTATION_GRACE_MS;
        }
        isAccepted = false;
        return loop.now() < graceUntil;
    }

    /** Reads a regular file again. A pipe can be read only once. */
    private synchronized void reloadSecret() {
        try {
            if (Files.isRegularFile(config.secretFile)) {
                secret = config.readSecret();
            }
        } catch (IllegalArgumentException e) {
            // The file is being rewritten, so the old secret stays in use.
        }
    }
}
