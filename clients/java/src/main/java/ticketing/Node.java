package ticketing;

import java.net.InetAddress;
import java.nio.ByteBuffer;
import java.util.ArrayDeque;
import java.util.List;

/** One IP address and port of a URL, with its idle connections. It runs on the {@link Loop}. */
final class Node {
    /** The server closes an idle connection after 75 s. */
    private static final long IDLE_MS = 30_000;

    private record Idle(Connection connection, Loop.Timer expiry) { }

    final Endpoint endpoint;
    final Handshakes handshakes;
    final Fallback fallback = new Fallback();
    /** Null until the first lookup has succeeded. */
    InetAddress address;
    /** When a lookup last returned the address. */
    long listedAt;
    /** An attempt has failed here since the last response. */
    boolean hasFailed;
    private final Loop loop;
    private final ArrayDeque<Idle> idle = new ArrayDeque<>();
    private boolean isClosed;

    Node(Loop loop, Endpoint endpoint) {
        this.loop = loop;
        this.endpoint = endpoint;
        handshakes = new Handshakes(loop);
    }

    int idleConnections() {
        return idle.size();
    }

    /** Removes and returns the newest idle connection. */
    Connection takeIdleConnection() {
        Idle newest = idle.removeLast();
        loop.cancel(newest.expiry());
        return newest.connection();
    }

    /** Keeps a connection for another request. */
    void keep(Connection connection) {
        if (isClosed) {
            connection.close();
            return;
        }
        Loop.Timer expiry = loop.schedule(loop.now() + IDLE_MS, () -> discard(connection));
        idle.add(new Idle(connection, expiry));
        connection.send(ByteBuffer.allocate(0), (unsolicited, failure) -> discard(connection));
    }

    void discardIdleConnections() {
        List.copyOf(idle).forEach(entry -> discard(entry.connection()));
    }

    void discardOldestIdleConnection() {
        discard(idle.getFirst().connection());
    }

    /** Keeps no idle connection from now on. */
    void close() {
        isClosed = true;
        discardIdleConnections();
    }

    @Override
    public String toString() {
        Url url = endpoint.url;
        return address == null || url.isLiteral() ? url.text()
                : url.text() + " (" + address.getHostAddress() + ")";
    }

    private void discard(Connection connection) {
        connection.close();
        idle.stream().filter(entry -> entry.connection() == connection).findFirst().ifPresent(entry -> {
            idle.remove(entry);
            loop.cancel(entry.expiry());
        });
    }
}
