package ticketing;

import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;

/** A held lock. It renews its lease until it is released or lost, and is thread-safe. */
public final class Ticket implements AutoCloseable {
    /** The result of a release. */
    public enum Release {
        /** The lock was released. */
        RELEASED,
        /** The hold had already ended. */
        NOT_HELD,
        /** No node confirmed the release. The lock expires with its lease. */
        UNCONFIRMED
    }

    /** Completes as soon as the ticket is lost. Unlike {@link #lost}, no callback can delay it. */
    final CompletableFuture<Void> deposed = new CompletableFuture<>();
    private final Session session;
    private final String key;
    private final long token;
    private final int slot;
    private final long leaseMs;
    private final Call.Request renewal;
    private final CompletableFuture<Loss> lost = new CompletableFuture<>();
    private final Runnable onClose = () -> end(Loss.CLOSED);

    /** Guards the fields below. */
    private final Object mutex = new Object();
    private long validUntil;
    private long holdUntil;
    private long renewAt;
    private boolean hasEnded;
    private Loss loss;
    private Future<?> timer;
    private Call renewing;
    private CompletableFuture<Session.Settled> release;

    Ticket(Session session, String key, String id, long leaseSeconds, Reply grant) {
        this.session = session;
        this.key = key;
        token = grant.token.longValue();
        slot = grant.slot;
        leaseMs = leaseSeconds * 1000;
        validUntil = grant.validUntil();
        var copy = new Call.Copy(
                Map.of("key", key, "token", grant.token, "request_id", id, "lease", leaseSeconds),
                Math.min(Call.RESPONSE_TIMEOUT_MS, leaseMs / 6));
        renewal = new Call.Request("renew", isRetry -> copy, Reply::hasValidity, "not_held"::equals);
    }

    /** Returns the fencing token, which is unsigned. Pass it to the protected resource with every write. */
    public long token() {
        return token;
    }

    /**
     * Returns a number below the limit that no other holder of the key has. It is 0 for an exclusive lock.
     */
    public int slot() {
        return slot;
    }

    /** Returns how long the lock stays held without another renewal, or zero once the ticket has ended. */
    public Duration remaining() {
        synchronized (mutex) {
            long left = Math.min(validUntil, holdUntil) - session.transport.now();
            if (left <= 0) {
                end(holdUntil <= validUntil ? Loss.MAX_HOLD : Loss.EXPIRED);
            }
            return hasEnded ? Duration.ZERO : Duration.ofMillis(left);
        }
    }

    /** Returns why the lock was lost, if it was. */
    public Optional<Loss> loss() {
        synchronized (mutex) {
            remaining();
            return Optional.ofNullable(loss);
        }
    }

    /** Returns a future that completes when the lock is lost, and fails if the lock is released first. */
    public CompletableFuture<Loss> lost() {
        return lost.copy();
    }

    /**
     * Stops renewal and frees the lock, within 5 s. It ignores interruption. Later calls have the same
     * result.
     */
    public Release release() {
        synchronized (mutex) {
            remaining();
            end(null);
            if (release == null) {
                Map<String, Object> body = Map.of("key", key, "token", Long.toUnsignedString(token));
                release = session.settle("release", body, reply -> reply.released != null);
            }
        }
        Session.Settled result = release.join();
        if (result.reply() == null) {
            return Release.UNCONFIRMED;
        }
        return result.reply().released || result.inDoubt() ? Release.RELEASED : Release.NOT_HELD;
    }

    /**
     * Releases the lock.
     *
     * @throws TicketingException.Lost if the lock was lost before this call, even if only the release
     *     reveals it
     */
    @Override
    public void close() {
        releaseAndGetLoss().ifPresent(reason -> {
            throw new TicketingException.Lost(reason);
        });
    }

    Optional<Loss> releaseAndGetLoss() {
        boolean wasHeld = release() != Release.NOT_HELD;
        return loss().or(() -> wasHeld ? Optional.empty() : Optional.of(Loss.NOT_HELD));
    }

    /**
     * Renews a grant that arrived with too little validity, as after a proxy's retry. Returns the validity,
     * or nothing if the server no longer has the hold.
     */
    Optional<Duration> renewIfBelow(Duration budget) throws InterruptedException {
        Transport transport = session.transport;
        long left = validUntil - transport.now();
        if (left <= budget.toMillis()) {
            Reply reply = session.run(new Call(transport, renewal), transport.now() + Call.SETTLE_TIMEOUT_MS);
            if (reply != null && reply.code != null) {
                return Optional.empty();
            } else if (reply != null) {
                validUntil = Math.max(validUntil, reply.validUntil());
            }
            left = validUntil - transport.now();
        }
        return Optional.of(Duration.ofMillis(Math.max(left, 0)));
    }

    void start(Duration maxHold) {
        synchronized (mutex) {
            holdUntil = session.transport.now() + maxHold.toMillis();
            renewAt = validUntil - leaseMs * 2 / 3;
            session.onClose(onClose);
            tick();
        }
    }

    /** Ends the ticket with a loss, or with null for a release. */
    private void end(Loss reason) {
        synchronized (mutex) {
            if (hasEnded) {
                return;
            }
            hasEnded = true;
            loss = reason;
            session.removeOnClose(onClose);
            if (timer != null) {
                timer.cancel(false);
            }
            if (renewing != null) {
                renewing.abort();
            }
        }
        if (reason != null) {
            deposed.complete(null);
        }
        // The application's callbacks may block, so they run neither under the mutex nor on the timer.
        session.transport.threads.execute(
                reason == null ? () -> lost.cancel(false) : () -> lost.complete(reason));
    }

    /** Starts a renewal if one is due, and sets the timer. */
    private void tick() {
        synchronized (mutex) {
            long left = remaining().toMillis();
            long now = session.transport.now();
            if (hasEnded) {
                return;
            }
            if (now >= renewAt) {
                renewAt = Call.NEVER;
                if (validUntil < holdUntil) {
                    var call = new Call(session.transport, renewal);
                    renewing = call;
                    session.transport.threads.execute(() -> renew(call));
                }
            }
            if (timer != null) {
                timer.cancel(false);
            }
            // Timers stop while the host is suspended, so read the clock every second.
            long delay = Math.min(Math.min(left, renewAt - now), 1000);
            timer = session.timer.schedule(this::tick, delay, TimeUnit.MILLISECONDS);
        }
    }

    private void renew(Call call) {
        Reply reply;
        try {
            reply = call.run(Call.NEVER);
        } catch (InterruptedException e) {
            return; // The timer reports the expiry.
        }
        synchronized (mutex) {
            if (reply == null || remaining().isZero()) {
                return;
            }
            if (reply.code != null) {
                end(Loss.NOT_HELD);
                return;
            }
            validUntil = Math.max(validUntil, reply.validUntil());
            renewAt = Math.max(validUntil - leaseMs * 2 / 3, session.transport.now() + Call.MIN_BACKOFF_MS);
            tick();
        }
    }
}
