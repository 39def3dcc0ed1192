package ticketing;

import java.net.InetAddress;
import java.nio.ByteBuffer;
import java.util.ArrayDeque;
import java.util.List;

/** One IP address and port of a URL, with its idle connections. It runs on the {@link Loop}. */
final class Node {
    /** The server closes an idle connection after 75 s. */
    private static final long IDLE_MS = 30_000;
    /** A connection whose last request is younger than this is reused without a check. */
    private static final long FRESH_MS = 100;

    private record Idle(Connection connection, long usedAt, Loop.Timer expiry) { }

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

    /**
     * Reads the newest idle connections until one is still open. The loop may not have read them since a
     * pause of the process, and a release that fails on a closed one would hide a broken hold (HR-5).
     */
    void discardClosedConnections(long now) {
        while (!idle.isEmpty() && now - idle.getLast().usedAt() >= FRESH_MS) {
            Idle newest = idle.getLast();
            newest.connection().advance();
            if (idle.peekLast() == newest) {
                return;
            }
        }
    }

    /** Removes and returns the newest idle connection. */
    Connection takeIdleConnection() {
        Idle newest = idle.removeLast();
        loop.cancel(newest.expiry());
        return newest.connection();
    }

    /** Keeps a connection for another request, given when its last one started. */
    void keep(Connection connection, long usedAt) {
        if (isClosed) {
            connection.close();
            return;
        }
        Loop.Timer expiry = loop.schedule(loop.now() + IDLE_MS, () -> discard(connection));
        idle.add(new Idle(connection, usedAt, expiry));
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
