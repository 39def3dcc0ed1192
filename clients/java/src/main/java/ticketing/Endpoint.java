package ticketing;

import java.io.IOException;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.util.ArrayList;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import javax.net.ssl.SSLContext;

/** One URL of the service, which has a node for each address of its host. It runs on the {@link Loop}. */
final class Endpoint {
    /** The shortest time between lookups of a name that has addresses. */
    private static final long LOOKUP_INTERVAL_MS = 1000;
    /** How long the JVM caches a lookup by default. */
    private static final long CACHE_MS = 30_000;

    final Url url;
    /** Null for an http URL. */
    final SSLContext tls;
    /** Never empty. Until a lookup succeeds, it has one node without an address. */
    final List<Node> nodes = new ArrayList<>();
    final Set<HttpRequest> awaitingAddress = new LinkedHashSet<>();
    private final Loop loop;
    private final Lookup lookup;
    private final Runnable onChange;
    private final boolean isLiteral;
    private boolean isResolving;
    private long lookedUpAt;

    Endpoint(Loop loop, Host.Resolver resolver, Url url, SSLContext tls, Runnable onChange) {
        this.loop = loop;
        this.url = url;
        this.tls = tls;
        this.onChange = onChange;
        lookup = new Lookup(resolver, url.host());
        isLiteral = url.isLiteral();
        nodes.add(new Node(loop, this));
    }

    /** Looks the name up for a request that has no address, and then lets it connect. */
    void awaitAddress(HttpRequest request) {
        awaitingAddress.add(request);
        resolve();
    }

    /** Looks the name up in the background if the addresses are old. */
    void refresh() {
        resolveAfter(CACHE_MS);
    }

    /** Looks the name up in the background, as it may have moved. */
    void refreshAfterFailure() {
        resolveAfter(LOOKUP_INTERVAL_MS);
    }

    private void resolveAfter(long interval) {
        if (!isLiteral && nodes.get(0).address != null && loop.now() - lookedUpAt >= interval) {
            resolve();
        }
    }

    private void resolve() {
        if (isLiteral) {
            lookUp().run();
        } else if (!isResolving) {
            lookedUpAt = loop.now();
            // It takes no reserve thread, where slow DNS would delay the handshake of a renewal.
            isResolving = loop.spawn(() -> loop.resume(lookUp()));
            if (!isResolving) {
                connectAll(new IOException("this process cannot start a thread to resolve " + url.host()));
            }
        }
    }

    /** Blocks unless the name is an IP address, and returns the task that applies the result. */
    private Runnable lookUp() {
        try {
            List<InetAddress> found = lookup.next();
            return () -> {
                update(found);
                connectAll(null);
            };
        } catch (UnknownHostException | RuntimeException e) {
            var failure = new IOException("cannot resolve " + url.host() + ": " + e.getMessage());
            return () -> connectAll(failure);
        }
    }

    /** Keeps the order and state of the known nodes, however DNS orders their addresses. */
    private void update(List<InetAddress> found) {
        long now = loop.now();
        for (InetAddress address : found) {
            nodeFor(address).listedAt = now;
        }
        for (Node node : List.copyOf(nodes)) {
            // A cached answer may be older than the one that listed a working node.
            if (!found.contains(node.address) && (node.hasFailed || now - node.listedAt >= CACHE_MS)) {
                nodes.remove(node);
                node.close();
            }
        }
        onChange.run();
    }

    private Node nodeFor(InetAddress address) {
        Node node = nodes.stream().filter(known -> known.address == null || known.address.equals(address))
                .findFirst().orElse(null);
        if (node == null) {
            node = new Node(loop, this);
            nodes.add(node);
        }
        node.address = address;
        return node;
    }

    private void connectAll(IOException lookupFailure) {
        isResolving = false;
        for (HttpRequest request : List.copyOf(awaitingAddress)) {
            if (awaitingAddress.remove(request)) {
                request.connect(lookupFailure);
            }
        }
    }
}
