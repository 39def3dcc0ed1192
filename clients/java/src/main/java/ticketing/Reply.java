package ticketing;

import com.google.gson.JsonParseException;
import com.google.gson.annotations.SerializedName;
import java.math.BigInteger;
import java.time.Duration;
import java.time.Instant;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.OptionalLong;

/** The fields of every response of the HTTP API. Each request checks those that it requires. */
final class Reply {
    /** Leaves time for the loss timer to fire before the server can grant the key again. */
    static final long TIMER_MARGIN_MS = 50;

    /** When the attempt that got this reply was sent. */
    transient long sent;
    transient long received;
    /** Why this reply is from the wrong service, or null. */
    transient String mismatch;
    BigInteger token;
    int slot;
    @SerializedName("request_id") String requestId;
    Double waited;
    @SerializedName("valid_for") Double validFor;
    Boolean released;
    String cancelled;
    String version;
    List<HolderFields> holders;
    @SerializedName("holder_count") int holderCount;
    int waiting;
    List<String> needs;
    List<Reply> results;
    int status;
    String code;
    String detail;
    Boolean definite;
    String position;
    BlockerFields blocker;
    Long number;
    String label;
    long time;
    Long due;

    static final class HolderFields {
        BigInteger token;
        int slot;
        int limit;
        String label = "";
        double age;
        boolean renews;
    }

    static final class BlockerFields {
        String key;
        int holders;
        int waiting;
        BigInteger token;
        String label = "";
        double age;
        boolean reserved;

        TicketingException.Blocker value() {
            var holder = token == null ? OptionalLong.empty() : OptionalLong.of(token.longValue());
            return new TicketingException.Blocker(
                    key, holders, waiting, holder, label, duration(age), reserved);
        }
    }

    /** Returns the reply to each of some operations, or none if the response is not the API's. */
    static List<Reply> parse(HttpResponse response, boolean isBatch, int count) {
        Reply whole;
        try {
            whole = Transport.GSON.fromJson(response.body(), Reply.class);
        } catch (JsonParseException | NumberFormatException | StackOverflowError e) {
            return List.of(); // Gson reads nested results recursively.
        }
        if (whole == null) {
            return List.of();
        }
        boolean isSuccess = whole.code == null && response.status() == 200;
        boolean isError = whole.code != null && whole.definite != null && response.status() >= 400;
        if (isSuccess && isBatch) {
            boolean isComplete = whole.results != null && whole.results.size() == count
                    && !whole.results.contains(null);
            return isComplete ? whole.results : List.of();
        }
        whole.status = response.status();
        return isSuccess || isError ? Collections.nCopies(count, whole) : List.of();
    }

    /** Returns true for an error after which the operation may still take effect. */
    boolean isUnfinished() {
        return code != null && !Boolean.TRUE.equals(definite);
    }

    void checkService() {
        LockOptions.check(mismatch == null, mismatch);
    }

    boolean hasValidity() {
        return waited != null && validFor != null;
    }

    long validUntil() {
        return sent + (long) ((waited + validFor) * 1000) - TIMER_MARGIN_MS;
    }

    boolean hasState() {
        return version != null && holders != null
                && holders.stream().allMatch(h -> h != null && h.token != null);
    }

    KeyState state() {
        var list = holders.stream().map(h -> new KeyState.Holder(
                h.token.longValue(), h.slot, h.limit, h.label, duration(h.age), h.renews));
        return new KeyState(list.toList(), holderCount, waiting, needs == null ? List.of() : needs);
    }

    boolean hasCheckpoint(long atLeast) {
        return number != null && number >= atLeast && token != null && label != null
                && time >= 0 && time <= Once.MAX_NUMBER;
    }

    Checkpoint checkpoint() {
        return new Checkpoint(number, token.longValue(), label,
                time == 0 ? Optional.empty() : Optional.of(Instant.ofEpochSecond(time)));
    }

    String message() {
        // The client itself follows the advice on request ids.
        return (code + ": " + detail).replaceFirst("; [a-z ]+ a new request_id$", "");
    }

    TicketingException exception() {
        return switch (code) {
            case "locked" -> new TicketingException.Locked(message(),
                    blocker == null ? null : blocker.value());
            case "busy" -> new TicketingException.Busy(message());
            case "storage_failed" -> new TicketingException.Unavailable(message());
            case "unauthorized", "forbidden" -> new TicketingException.Auth(message());
            case "unsupported", "unknown_field" -> new TicketingException.Unsupported(message());
            case "no_state_dir" -> new TicketingException.NoStateDir();
            case "too_many_checkpoints" -> new TicketingException.TooManyCheckpoints();
            default -> new TicketingException.Rejected(message());
        };
    }

    private static Duration duration(double seconds) {
        return Duration.ofMillis(Math.round(seconds * 1000));
    }
}
