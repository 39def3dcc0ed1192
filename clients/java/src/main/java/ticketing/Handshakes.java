package ticketing;

import java.util.Comparator;
import java.util.TreeSet;

/**
 * Runs the steps of one node's TLS handshakes on a few helper threads. A step is costly, and blocks for as
 * long as a trust manager or a revocation check takes. Its methods run on the {@link Loop}.
 */
final class Handshakes {
    private static final int MAX_STEPS = 4;
    /** Leaves threads and CPU time for renewals during a burst of waiters. */
    private static final int MAX_STEPS_OF_WAITERS = 2;
    /** A step after the verification may deliver a response, so blocked checks cannot take the last slot. */
    private static final int MAX_STEPS_OF_VERIFIED = MAX_STEPS + 1;

    private final Loop loop;
    private final TreeSet<Connection> queue = new TreeSet<>(Comparator
            .comparingInt(Handshakes::maxSteps).reversed()
            .thenComparingLong(connection -> connection.sequence));
    private int running;
    private long lastStart;

    Handshakes(Loop loop) {
        this.loop = loop;
    }

    void add(Connection connection) {
        queue.add(connection);
        startSteps();
    }

    void remove(Connection connection) {
        queue.remove(connection);
    }

    /** Returns true if a connection is waiting its turn behind handshakes that are not blocked. */
    boolean isDeferring(Connection connection) {
        return queue.contains(connection) && loop.now() - lastStart < Call.RESPONSE_TIMEOUT_MS;
    }

    private static int maxSteps(Connection connection) {
        if (connection.isVerified()) {
            return MAX_STEPS_OF_VERIFIED;
        }
        return connection.isForWaiter ? MAX_STEPS_OF_WAITERS : MAX_STEPS;
    }

    private void startSteps() {
        while (!queue.isEmpty() && running < maxSteps(queue.first())) {
            Connection connection = queue.pollFirst();
            loop.offload(Helpers.Kind.AUTHENTICATION, () -> {
                Throwable failure = connection.shakeHands();
                loop.resume(() -> finishStep(connection, failure));
            });
            running++;
            lastStart = loop.now();
        }
    }

    private void finishStep(Connection connection, Throwable failure) {
        running--;
        startSteps();
        connection.resume(failure);
    }
}
