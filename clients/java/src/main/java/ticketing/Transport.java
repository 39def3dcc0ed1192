package ticketing;

import com.google.gson.Gson;
import java.nio.file.Files;
import java.util.List;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.BiConsumer;
import javax.net.ssl.SSLContext;

/** The state that all calls of a client share. */
final class Transport {
    static final System.Logger LOG = System.getLogger("ticketing");
    /** Starts the description of a failure that is not the server's. */
    static final String BUSY = "this process is busy";
    static final Gson GSON = new Gson();
    /** For all nodes to load a new secret. */
    private static final long ROTATION_GRACE_MS = 10_000;

    final List<String> urls;
    final Loop loop;
    final List<Node> nodes;
    final Lane acquires;
    /** For renewals, releases and cancels, which must not wait behind acquires. */
    final Lane upkeep;
    volatile String secret;
    /** The index of the node that last responded. Only the loop uses it. */
    int preferred;
    private final Config config;
    private final AtomicLong nextWarning = new AtomicLong(Long.MIN_VALUE);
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
        acquires = new Lane(this);
        upkeep = new Lane(this);
    }

    static Thread daemon(Runnable task) {
        var thread = new Thread(task, "ticketing");
        thread.setDaemon(true);
        return thread;
    }

    /** Sends the next copy of a call on a connection of its own. */
    void send(Call call, int node) {
        var batch = new Batch(this, null, node);
        batch.add(call);
        batch.send();
    }

    /** Closes the idle connections if a lane's new one would exceed the limit. */
    void makeRoomFor(int node) {
        if (nodes.get(node).idleConnections() == 0 && acquires.exchanges() + upkeep.exchanges()
                + nodes.stream().mapToInt(Node::idleConnections).sum() >= 2 * Lane.MAX_EXCHANGES) {
            discardIdleConnections();
        }
    }

    /**
     * Passes each reply of one exchange to the listener, on the loop, with its index.
     *
     * @param replies null where the response is not the API's
     * @param used the secret that the request carried
     */
    void interpret(int status, List<Reply> replies, String used, long sent,
            BiConsumer<Integer, Response> listener) {
        long received = loop.now();
        boolean isRefused = false;
        for (Reply reply : replies) {
            if (reply != null) {
                reply.sent = sent;
                reply.received = received;
                isReached = true;
                isAccepted |= reply.code == null || reply.code.equals("still_waiting");
                isRefused |= reply.status == 401;
            }
        }
        Runnable deliver = () -> {
            for (int index = 0; index < replies.size(); index++) {
                Reply reply = replies.get(index);
                listener.accept(index, reply == null
                        ? new Response(null, "unexpected response with HTTP status " + status, false)
                        : new Response(reply, null, reply.status == 401 && mayBeRotating(used)));
            }
        };
        Runnable reload = () -> {
            reloadSecret();
            loop.resume(deliver);
        };
        // Reading the file may block.
        if (!isRefused || config.secretFile == null) {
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
