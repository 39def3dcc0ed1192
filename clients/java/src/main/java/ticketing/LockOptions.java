package ticketing;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Collection;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.function.Consumer;

/** The options of an acquire. Each method checks its argument and returns a modified copy. */
public final class LockOptions {
    /** The longest wait. */
    public static final Duration MAX_WAIT = Duration.ofSeconds(65_535);
    private static final Duration UNLIMITED = Duration.ofMillis(Long.MAX_VALUE / 4);
    private static final long MAX_DEFAULT_GRACE_MS = 5000;

    long waitSeconds;
    long waitMs;
    long leaseSeconds = 30;
    Duration minWorkBudget = Duration.ZERO;
    Duration maxHold = UNLIMITED;
    /** Null for a plain ticket, and for a scoped call until {@link #forScope} has set the default. */
    private Duration grace;
    int limit;
    boolean shared;
    /** Null selects the default. */
    String label;

    /** Creates the options for one attempt at an exclusive lock. */
    public LockOptions() { }

    /** Sets the time to queue for the lock. Above 1 s, it is rounded up to whole seconds. */
    public LockOptions waitFor(Duration value) {
        return with(copy -> {
            copy.waitSeconds = seconds("wait", value, 0, MAX_WAIT.toSeconds());
            copy.waitMs = value.plusNanos(999_999).toMillis();
        });
    }

    /** Sets how long the lock outlives a holder that stops renewing: 1 to 250 s, and by default 30 s. */
    public LockOptions lease(Duration value) {
        check(value.getSeconds() >= 1, "the lease must be from 1 to 250 s, not " + value);
        return with(copy -> copy.leaseSeconds = seconds("lease", value, 1, 250));
    }

    /** Sets the validity that must remain when the ticket is returned. */
    public LockOptions minWorkBudget(Duration value) {
        check(!value.isNegative(), "the work budget must not be negative");
        return with(copy -> copy.minWorkBudget = value);
    }

    /** Ends the ticket that long after it was returned, in case the work hangs. */
    public LockOptions maxHold(Duration value) {
        check(!value.isNegative() && !value.isZero(), "the maximum hold must be positive");
        return with(copy -> copy.maxHold = value.compareTo(UNLIMITED) < 0 ? value : UNLIMITED);
    }

    /**
     * Sets how long before the validity ends a scoped call, job or leader is signalled if no renewal is
     * confirmed: from 0 to half the lease. The default is a tenth of the lease, and at most 5 s. It shrinks
     * if the {@linkplain #minWorkBudget work budget} needs the time. {@link Client#acquire},
     * {@link Client#tryAcquire} and {@link Client#lock} have no work to signal, and refuse this option.
     */
    public LockOptions grace(Duration value) {
        check(!value.isNegative(), "the grace must not be negative");
        return with(copy -> copy.grace = value);
    }

    /** Identifies the holder to operators and watchers, in up to 128 bytes. Default: {@code HOST pid N}. */
    public LockOptions label(String value) {
        check(isText(value), "the label must be at most 128 bytes of UTF-8");
        return with(copy -> copy.label = value);
    }

    /** Makes the key a semaphore with at most that many holders, up to 65,535. */
    public LockOptions limit(int value) {
        check(value >= 1 && value <= 65_535, "the limit must be from 1 to 65,535, not " + value);
        return with(copy -> copy.limit = value);
    }

    /** Takes a read lock, which excludes only holders with a limit. */
    public LockOptions shared() {
        return with(copy -> copy.shared = true);
    }

    private LockOptions with(Consumer<LockOptions> change) {
        var copy = new LockOptions();
        copy.waitSeconds = waitSeconds;
        copy.waitMs = waitMs;
        copy.leaseSeconds = leaseSeconds;
        copy.minWorkBudget = minWorkBudget;
        copy.maxHold = maxHold;
        copy.grace = grace;
        copy.label = label;
        copy.limit = limit;
        copy.shared = shared;
        change.accept(copy);
        return copy;
    }

    /** Returns the options of a scoped call, which always has a grace. */
    LockOptions forScope() {
        long defaultMs = Math.min(leaseSeconds * 100, MAX_DEFAULT_GRACE_MS);
        return grace == null ? grace(Duration.ofMillis(defaultMs)) : this;
    }

    /** Returns these options, after checking that a plain ticket can honour them. */
    LockOptions forTicket() {
        check(grace == null, "a grace needs work to signal; use withLock, or remove the option");
        return this;
    }

    long graceMs() {
        return grace == null ? 0 : grace.toMillis();
    }

    /** Checks the options together. It builds a message only on failure, as every acquire calls it. */
    void checkWith(List<String> keys) {
        if (keys.isEmpty() || keys.size() > 16) {
            throw new IllegalArgumentException("a lock needs 1 to 16 distinct keys, not " + keys.size());
        }
        keys.forEach(LockOptions::checkKey);
        // The server deducts 0.2% for clock drift.
        long usableMs = leaseSeconds * 998 - Reply.TIMER_MARGIN_MS;
        if (minWorkBudget.compareTo(Duration.ofMillis(usableMs)) >= 0) {
            throw new IllegalArgumentException(
                    "this lease needs a work budget below " + usableMs + " ms, not " + minWorkBudget);
        }
        if (grace != null && grace.compareTo(Duration.ofMillis(leaseSeconds * 500)) > 0) {
            throw new IllegalArgumentException(
                    "the grace must be at most half the lease of " + leaseSeconds + " s, not " + grace);
        }
        check(minWorkBudget.compareTo(maxHold) <= 0, "the work budget exceeds the maximum hold");
        check(limit == 0 || !shared, "set either a limit or shared, not both");
        check(keys.size() == 1 || limit <= 1 && !shared,
                "a set of keys cannot be shared or have a limit above 1");
    }

    /** Returns these options with the default label, unless they have a label. */
    LockOptions labelled() {
        return label == null ? with(copy -> copy.label = DefaultLabel.TEXT) : this;
    }

    /** Returns the part of an acquire that is the same in every attempt. */
    Fields fields(List<String> keys) {
        var fields = new Fields();
        if (keys.size() == 1) {
            fields.add("key", keys.get(0));
        } else {
            fields.add("keys", keys);
        }
        fields.add("lease", leaseSeconds);
        if (!label.isEmpty()) {
            fields.add("label", label);
        }
        if (limit > 1) {
            fields.add("limit", limit);
        }
        if (shared) {
            fields.add("shared", true);
        }
        return fields;
    }

    static void checkKey(String key) {
        String fault = keyFault(key);
        if (fault != null) {
            String start = key.substring(0, Math.min(key.length(), 150));
            String shown = start.replace("\r", "\\r").replace("\n", "\\n");
            throw new IllegalArgumentException("key \"" + shown + "\" " + fault);
        }
    }

    private static String keyFault(String key) {
        if (key.isEmpty()) {
            return "is empty; use 1 to 128 bytes";
        } else if (key.contains(" ")) {
            return "has a space; remove or replace it";
        } else if (key.contains("\n")) {
            return "has a line feed; remove or replace it";
        } else if (key.contains("\r")) {
            return "has a carriage return; remove or replace it";
        } else if (isText(key)) {
            return null;
        }
        int length = key.getBytes(StandardCharsets.UTF_8).length;
        return length > 128 ? "has " + length + " bytes; use 1 to 128"
                : "has an unpaired surrogate, which UTF-8 cannot encode";
    }

    /** Returns an immutable copy of the keys without repetitions. */
    static List<String> distinct(Collection<String> keys) {
        return List.copyOf(keys.size() > 1 ? new LinkedHashSet<>(keys) : keys);
    }

    /** Encoding replaces an unpaired surrogate. */
    private static boolean isText(String text) {
        byte[] bytes = text.getBytes(StandardCharsets.UTF_8);
        return bytes.length <= 128 && new String(bytes, StandardCharsets.UTF_8).equals(text);
    }

    /** Rounds up to whole seconds and checks the range. */
    static long seconds(String name, Duration value, long min, long max) {
        long rounded = value.getSeconds() + (value.getNano() > 0 ? 1 : 0);
        check(!value.isNegative() && rounded >= min && rounded <= max,
                "the " + name + " must be from " + min + " to " + max + " s, not " + value);
        return rounded;
    }

    static void check(boolean condition, String message) {
        if (!condition) {
            throw new IllegalArgumentException(message);
        }
    }
}
