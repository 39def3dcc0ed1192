package ticketing;

import java.time.Duration;
import java.util.List;

/**
 * A key at one moment.
 *
 * @param holders oldest first; empty if the key is free, and truncated if shorter than {@code holderCount}
 * @param needs the other keys that a key set at the head of the queue is waiting for
 */
public record KeyState(List<Holder> holders, int holderCount, int waiting, List<String> needs) {
    /** One hold on a key. The token is unsigned. */
    public record Holder(long token, int slot, int limit, String label, Duration age, boolean renews) { }
}
