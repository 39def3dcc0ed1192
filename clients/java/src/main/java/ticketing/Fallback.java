package ticketing;

import java.util.Set;

/**
 * Decides whether a node is unbatched (HB-3). A proxy that denies the route may fail as it does in an outage,
 * so an ambiguous failure is a refusal only if other routes work. It runs on the {@link Loop}.
 */
final class Fallback {
    private static final long UNBATCHED_PERIOD_MS = 60_000;
    /** The number of ambiguous failures in a row from which another route is tried. */
    private static final int PROBE_THRESHOLD = 2;
    private static final Set<Integer> AMBIGUOUS = Set.of(200, 408, 429, 500, 502, 503, 504);

    private long unbatchedUntil = Long.MIN_VALUE;
    /** The number of batches in a row that have failed ambiguously. */
    private int ambiguousFailures;
    private boolean isSuspect;

    static boolean isAmbiguous(int status) {
        return AMBIGUOUS.contains(status);
    }

    boolean isUnbatched(long now) {
        return now < unbatchedUntil;
    }

    /** Returns true if a batch that is sent now, and fails ambiguously, was refused. */
    boolean isSuspect() {
        return isSuspect;
    }

    /** Notes a response of the API. */
    void responded(boolean isToBatch) {
        if (isToBatch) {
            ambiguousFailures = 0;
        }
        isSuspect = ambiguousFailures >= PROBE_THRESHOLD;
    }

    /** Notes an ambiguous failure of a batch, and returns true to try an operation on its own route. */
    boolean failedAmbiguously() {
        ambiguousFailures++;
        return ambiguousFailures >= PROBE_THRESHOLD;
    }

    void refused(long now) {
        unbatchedUntil = now + UNBATCHED_PERIOD_MS;
    }
}
