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
    /** Outlasts that cache at the shortest interval, and bounds the entries that this class adds to it. */
    private static final int SPELLINGS = 64;

    final Url url;
    /** Null for an http URL. */
    final SSLContext tls;
    /** Never empty. Until a lookup succeeds, it has one node without an address. */
    final List<Node> nodes = new ArrayList<>();
    final Set<HttpRequest> awaitingAddress = new LinkedHashSet<>();
    private final Loop loop;
    private final Host.Resolver resolver;
    private final Runnable onChange;
    private final boolean isLiteral;
    private boolean isResolving;
    private long lookedUpAt;
    private int spelling;

    Endpoint(Loop loop, Host.Resolver resolver, Url url, SSLContext tls, Runnable onChange) {
        this.loop = loop;
        this.resolver = resolver;
        this.url = url;
        this.tls = tls;
        this.onChange = onChange;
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

    /**
     * Returns the name with the case of some letters changed. The JVM caches each spelling separately, and
     * DNS ignores case. Only a JVM-wide setting would otherwise reveal a move within a short lease.
     */
    static String respell(String name, int spelling) {
        char[] letters = name.toCharArray();
        int bits = spelling;
        for (int index = 0; index < letters.length; index++) {
            if (Character.isLetter(letters[index])) {
                letters[index] ^= (char) (bits % 2 * ('a' ^ 'A'));
                bits /= 2;
            }
        }
        return new String(letters);
    }

    private void resolveAfter(long interval) {
        if (!isLiteral && nodes.get(0).address != null && loop.now() - lookedUpAt >= interval) {
            resolve();
        }
    }

    private void resolve() {
        if (isLiteral) {
            lookUp(url.host()).run();
        } else if (!isResolving) {
            String name = respell(url.host(), spelling);
            spelling = (spelling + 1) % SPELLINGS;
            lookedUpAt = loop.now();
            // It takes no reserve thread, where slow DNS would delay the handshake of a renewal.
            isResolving = loop.helpers.spawn(() -> loop.resume(lookUp(name)));
            if (!isResolving) {
                connectAll(new IOException("this process cannot start a thread to resolve " + url.host()));
            }
        }
    }

    /** Blocks unless the name is an IP address, and returns the task that applies the result. */
    private Runnable lookUp(String name) {
        try {
            List<InetAddress> found = List.of(resolver.resolve(name));
            return () -> {
                update(found);
                connectAll(null);
            };
        } catch (UnknownHostException | RuntimeException e) {
            if (!name.equals(url.host())) {
                return lookUp(url.host()); // Some readers of a hosts file do not ignore case.
            }
            return () -> connectAll(new IOException("cannot resolve " + name + ": " + e.getMessage()));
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
