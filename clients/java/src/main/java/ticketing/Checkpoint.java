package ticketing;

import java.time.Instant;
import java.util.Optional;

/**
 * The highest number that has been recorded for a key.
 *
 * @param token the unsigned token of the hold that recorded the number, or 0 if it was imported
 * @param label the label of that hold
 * @param time when the number was recorded, on that holder's clock
 */
public record Checkpoint(long number, long token, String label, Optional<Instant> time) { }
