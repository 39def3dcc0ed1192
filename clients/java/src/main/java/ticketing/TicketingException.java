package ticketing;

import com.google.gson.JsonPrimitive;
import java.time.Duration;
import java.util.Optional;
import java.util.OptionalLong;

/**
 * A failed operation. After an acquire throws any subclass except {@link Indeterminate}, nothing is held.
 * Invalid arguments, and URLs that lead to the wrong service, cause an {@link IllegalArgumentException}.
 */
@SuppressWarnings("serial")
public abstract class TicketingException extends RuntimeException {
    TicketingException(String message) {
        super(message);
    }

    /** Replaces the characters with which a key or label could control a terminal. */
    static String printable(String text) {
        return text.replaceAll("[\\p{Cc}\\p{Cf}]", "?");
    }

    /** Returns a key as a printable string literal. */
    static String quoted(String key) {
        return printable(new JsonPrimitive(key).toString());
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

    /** The server cannot store checkpoints. No work has run. */
    public static final class NoStateDir extends TicketingException {
        NoStateDir() {
            super("no_state_dir: the server cannot store checkpoints; start it with --state-dir");
        }
    }

    /** The key has no checkpoint, and the server is at its limit. No work has run. */
    public static final class TooManyCheckpoints extends TicketingException {
        TooManyCheckpoints() {
            super("too_many_checkpoints: the server is at its limit; forget unused checkpoints, or raise "
                    + "--max-checkpoints or its memory");
        }
    }

    /** The work ran, but its number may not be recorded, so another caller may run it again. */
    public static final class Unrecorded extends TicketingException {
        Unrecorded(String key, long number, TicketingException cause) {
            super(printable(key) + " ran, but number " + number + " may not be recorded, so it may run "
                    + "again: " + cause.getMessage());
            initCause(cause);
        }
    }

    /** The work did not start, but its number may be recorded, so no caller may ever run it. */
    public static final class NotRun extends TicketingException {
        NotRun(String key, long number, Exception cause) {
            super(printable(key) + " did not run, but number " + number + " may be recorded: "
                    + (cause instanceof InterruptedException ? "interrupted" : cause.getMessage())
                    + "; check with `ticketing checkpoints list`");
            initCause(cause);
        }
    }

    /**
     * The checkpoint is more than a period and a minute ahead. Some host's clock or zone is wrong, or the
     * job's period or numbering has changed.
     */
    public static final class ClockAhead extends TicketingException {
        private final transient Checkpoint checkpoint;

        ClockAhead(String key, Checkpoint checkpoint) {
            super("checkpoint " + checkpoint.number() + ", recorded by \"" + printable(checkpoint.label())
                    + "\", is more than a period ahead of this host's clock; fix the wrong clock or zone, "
                    + "and if it was that host's, or the job's period or numbering has changed, "
                    + "run `ticketing checkpoints forget " + printable(key) + "`");
            this.checkpoint = checkpoint;
        }

        /** Returns the checkpoint that is ahead. */
        public Checkpoint checkpoint() {
            return checkpoint;
        }
    }

    /** The client is closed. */
    public static final class Closed extends TicketingException {
        Closed() {
            super("the client is closed");
        }
    }

    /**
     * The lock was lost while the caller held it, or work was signalled because it was about to be. The cause
     * is what the work threw, if anything.
     */
    public static final class Lost extends TicketingException {
        private final Loss reason;

        Lost(Loss reason) {
            super("lock lost: " + describe(reason));
            this.reason = reason;
        }

        static String describe(Loss reason) {
            return reason + (reason == Loss.EXPIRED ? " (no renewal was confirmed in time)" : "");
        }

        /** Returns why the lock was lost. */
        public Loss reason() {
            return reason;
        }
    }
}
