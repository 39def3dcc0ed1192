package ticketing;

import java.time.Duration;
import java.util.Optional;
import java.util.OptionalLong;

/**
 * A failed operation. After an acquire throws any subclass except {@link Indeterminate}, nothing is held.
 * Invalid arguments cause an {@link IllegalArgumentException} instead, before anything is sent.
 */
@SuppressWarnings("serial")
public abstract class TicketingException extends RuntimeException {
    TicketingException(String message) {
        super(message);
    }

    /**
     * The key that kept an acquire waiting.
     *
     * @param token the unsigned token of the holder that blocks the queue, if there is one
     * @param label the label of that holder, or empty
     * @param age the age of that hold
     * @param reserved true if the key is free, but reserved for a waiting key set
     */
    public record Blocker(String key, int holders, int waiting, OptionalLong token, String label,
            Duration age, boolean reserved) { }

    /** The lock did not become free within the wait. */
    public static final class Locked extends TicketingException {
        private final transient Blocker blocker;

        Locked(String message, Blocker blocker) {
            super(message);
            this.blocker = blocker;
        }

        /** Returns the server's explanation, if it gave one. */
        public Optional<Blocker> blocker() {
            return Optional.ofNullable(blocker);
        }
    }

    /** The server is at an admission limit. Retry with backoff. */
    public static final class Busy extends TicketingException {
        Busy(String message) {
            super(message);
        }
    }

    /** No node gave a final response in time, the server's storage failed, or no thread can start. */
    public static final class Unavailable extends TicketingException {
        Unavailable(String cause) {
            super("lock service unavailable: " + cause);
        }
    }

    /** The lock may be held on the caller's behalf until its lease expires. */
    public static final class Indeterminate extends TicketingException {
        Indeterminate(String cause) {
            super("outcome unknown: " + cause);
        }
    }

    /** The secret is wrong or does not cover the key. */
    public static final class Auth extends TicketingException {
        Auth(String message) {
            super(message);
        }
    }

    /** The server is too old for the request. */
    public static final class Unsupported extends TicketingException {
        Unsupported(String message) {
            super(message);
        }
    }

    /** The server refused the request for another reason. */
    public static final class Rejected extends TicketingException {
        Rejected(String message) {
            super(message);
        }
    }

    /** A grant had expired or left less than the {@linkplain LockOptions#minWorkBudget work budget}. */
    public static final class InsufficientLease extends TicketingException {
        InsufficientLease(Duration left, Duration budget) {
            super("insufficient lease: " + (left.isZero() ? "the grant expired before it arrived"
                    : left.toMillis() + " ms remain, but the work budget is " + budget.toMillis() + " ms"));
        }
    }

    /** The client is closed. */
    public static final class Closed extends TicketingException {
        Closed() {
            super("the client is closed");
        }
    }

    /** The lock was lost while the caller held it. The cause is what the work threw, if anything. */
    public static final class Lost extends TicketingException {
        private final Loss reason;

        Lost(Loss reason) {
            super("lock lost: " + reason);
            this.reason = reason;
        }

        /** Returns why the lock was lost. */
        public Loss reason() {
            return reason;
        }
    }
}
