package ticketing;

import java.util.Optional;

/**
 * The result of {@link Client#once} or {@link Client#oncePer}.
 *
 * @param <T> the result of the work
 */
public final class OnceResult<T> {
    /** What became of the work. */
    public enum Status {
        /** This call ran the work, and the number is recorded. */
        RAN,
        /** This number or a higher one was already recorded. */
        ALREADY_DONE,
        /** The lock did not become free within the wait. Its holder may still fail. */
        RUNNING_ELSEWHERE
    }

    private final Status status;
    private final long number;
    private final T value;
    private final Checkpoint checkpoint;
    private final TicketingException.Blocker blocker;

    OnceResult(Status status, long number, T value, Checkpoint checkpoint,
            TicketingException.Blocker blocker) {
        this.status = status;
        this.number = number;
        this.value = value;
        this.checkpoint = checkpoint;
        this.blocker = blocker;
    }

    /** Returns what became of the work. */
    public Status status() {
        return status;
    }

    /** Returns the number that the call passed, or derived from its period. */
    public long number() {
        return number;
    }

    /** Returns the work's result, if the work ran and did not return null. */
    public Optional<T> value() {
        return Optional.ofNullable(value);
    }

    /** Returns the key's checkpoint, unless the job is running elsewhere. */
    public Optional<Checkpoint> checkpoint() {
        return Optional.ofNullable(checkpoint);
    }

    /** Returns the holder of a job that is running elsewhere, if the server named it. */
    public Optional<TicketingException.Blocker> blocker() {
        return Optional.ofNullable(blocker);
    }

    @Override
    public String toString() {
        return status + " " + number;
    }
}
