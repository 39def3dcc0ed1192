package ticketing;

import java.util.List;
import javax.net.ssl.SSLContext;

/** The nodes of all URLs, in the order in which calls fail over. It runs on the {@link Loop}. */
final class Nodes {
    private final List<Endpoint> endpoints;
    private List<Node> all;
    private Node preferred;
    private boolean isClosed;

    Nodes(Config config, Loop loop, Host.Resolver resolver) {
        List<Url> urls = config.baseUrls().stream().map(Url::parse).toList();
        SSLContext tls = urls.stream().anyMatch(Url::isSecure) ? config.sslContext() : null;
        endpoints = urls.stream()
                .map(url -> new Endpoint(loop, resolver, url, url.isSecure() ? tls : null, this::update))
                .toList();
        preferred = endpoints.get(0).nodes.get(0);
        update();
    }

    int size() {
        return all.size();
    }

    /** Returns the node that last responded, or its successor if it has failed since. */
    Node preferred() {
        return preferred;
    }

    /** Returns the next node, or the preferred one if DNS no longer lists this one. */
    Node after(Node node) {
        int index = all.indexOf(node);
        return index < 0 ? preferred : all.get((index + 1) % all.size());
    }

    void responded(Node node) {
        node.hasFailed = false;
        if (node != preferred && all.contains(node)) {
            preferred = node;
        }
    }

    void failed(Node node) {
        node.hasFailed = true;
        if (node == preferred) {
            preferred = after(node);
        }
        node.endpoint.refreshAfterFailure();
    }

    int idleConnections() {
        return all.stream().mapToInt(Node::idleConnections).sum();
    }

    /**
     * If one connection has died silently, as in a load balancer's failover, the idle ones may have too.
     * Trying them one by one could use up a lease.
     */
    void discardIdleConnections() {
        all.forEach(Node::discardIdleConnections);
    }

    void discardOneIdleConnection() {
        for (Node node : all) {
            if (node.idleConnections() > 0) {
                node.discardOldestIdleConnection();
                return;
            }
        }
    }

    /** Keeps no idle connection from now on. */
    void close() {
        isClosed = true;
        all.forEach(Node::close);
    }

    private void update() {
        all = endpoints.stream().flatMap(endpoint -> endpoint.nodes.stream()).toList();
        if (preferred.hasFailed || !all.contains(preferred)) {
            Node fallback = all.contains(preferred) ? preferred : all.get(0);
            preferred = all.stream().filter(node -> !node.hasFailed).findFirst().orElse(fallback);
        }
        if (isClosed) {
            close();
        }
    }
}
