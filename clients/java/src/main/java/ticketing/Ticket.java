package ticketing;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.function.Predicate;

/** A held lock. It renews its lease until it is released or lost, and is thread-safe. */
public final class Ticket implements AutoCloseable {
    /** The result of a release. */
    public enum Release {
        /** The lock was released. */
        RELEASED,
        /** The hold had already ended, or the ticket had expired. */
        NOT_HELD,
        /** No node confirmed the release. The lock expires with its lease. */
        UNCONFIRMED
    }

    private static final long ADVANCE_TIMEOUT_MS = 60_000;

    /** The thread whose exit ends the ticket, or null. */
    volatile Thread owner;
    private final Session session;
    private final String key;
    private final String id;
    private final long token;
    private final int slot;
    private final long leaseMs;
    private final LossFutures lost = new LossFutures();
    private final Runnable onClose = () -> end(Loss.CLOSED);

    /** Guards the fields below. */
    private final Object mutex = new Object();
    private long validUntil;
    private long holdUntil;
    private long renewAt;
    private boolean hasEnded;
    private Loss loss;
    private Runnable onLoss = () -> { };
    private Loop.Timer timer;
    private Call renewing;
    private Call advancing;
    private CompletableFuture<Session.Settled> release;

    Ticket(Session session, String key, String id, long leaseSeconds, Reply grant) {
        this.session = session;
        this.key = key;
        this.id = id;
        token = grant.token.longValue();
        slot = grant.slot;
        leaseMs = leaseSeconds * 1000;
        validUntil = grant.validUntil();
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
            long left = Math.min(validUntil, holdUntil) - session.loop.now();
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

    /**
     * Returns a future that completes when the lock is lost, and fails if the lock is released first. While
     * 16 of them are pending, further calls share one that cannot be cancelled.
     */
    public CompletableFuture<Loss> lost() {
        return lost.get();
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
                release = session.settle("release", fields(), reply -> reply.released != null);
            }
        }
        session.loop.wakeups.await(release, false);
        Session.Settled result = release.join();
        Loss reason = loss().orElse(null);
        if (reason == Loss.EXPIRED || reason == Loss.NOT_HELD) {
            return Release.NOT_HELD;
        }
        if (result.reply() == null) {
            return Release.UNCONFIRMED;
        }
        boolean mayHaveReleased = result.inDoubt() && reason == null;
        return result.reply().released || mayHaveReleased ? Release.RELEASED : Release.NOT_HELD;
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

    /** Sets a task that must not block. Unlike with {@link #lost}, no callback can delay it. */
    void onLoss(Runnable task) {
        synchronized (mutex) {
            onLoss = task;
        }
    }

    /** Ends the ticket as a release does, and runs the callbacks of {@link #lost} on this thread. */
    void endAndNotify() {
        remaining();
        end(null, Runnable::run);
    }

    Optional<Loss> releaseAndGetLoss() {
        boolean wasHeld = release() != Release.NOT_HELD;
        return loss().or(() -> wasHeld ? Optional.empty() : Optional.of(Loss.NOT_HELD));
    }

    /**
     * Renews a grant that arrived with too little validity, as after a proxy's retry. Returns the validity,
     * or nothing if the server no longer has the hold.
     */
    Optional<Duration> renewIfBelow(Duration budget, boolean isInterruptible) throws InterruptedException {
        long left = validUntil - session.loop.now();
        if (left <= budget.toMillis()) {
            long deadline = session.loop.now() + Call.SETTLE_TIMEOUT_MS;
            Call call = session.start(renewal(), 0, deadline, isInterruptible);
            Reply reply = session.await(call, isInterruptible);
            if (reply != null && reply.code != null) {
                return Optional.empty();
            } else if (reply != null) {
                validUntil = Math.max(validUntil, reply.validUntil());
            }
            left = validUntil - session.loop.now();
        }
        return Optional.of(Duration.ofMillis(Math.max(left, 0)));
    }

    /** Starts to raise the key's checkpoint, or with 0 to read it. The call ends with the ticket. */
    Call advance(long number, long time, Predicate<String> isFinal) {
        var copy = new Call.Copy(fields().add("request_id", id).add("number", number).add("time", time),
                Call.RESPONSE_TIMEOUT_MS);
        var request = new Call.Request("advance", isRetry -> copy, r -> r.hasCheckpoint(number), isFinal);
        synchronized (mutex) {
            if (remaining().isZero()) {
                throw new TicketingException.Lost(loss == null ? Loss.NOT_HELD : loss);
            }
            advancing = new Call(session.transport, request, 0, session.loop.now() + ADVANCE_TIMEOUT_MS);
            return advancing;
        }
    }

    void start(Duration maxHold) {
        synchronized (mutex) {
            holdUntil = session.loop.now() + maxHold.toMillis();
            renewAt = validUntil - leaseMs * 2 / 3;
            tick();
            session.onClose(onClose);
            if (hasEnded) {
                session.removeOnClose(onClose);
            }
        }
    }

    private Fields fields() {
        var fields = new Fields().add("key", key);
        return token >= 0 ? fields.add("token", token) : fields.add("token", Long.toUnsignedString(token));
    }

    private Call.Request renewal() {
        var copy = new Call.Copy(fields().add("request_id", id).add("lease", leaseMs / 1000),
                Math.min(Call.RESPONSE_TIMEOUT_MS, leaseMs / 6));
        return new Call.Request("renew", isRetry -> copy, Reply::hasValidity, "not_held"::equals);
    }

    /** Ends the ticket with a loss, or with null for a release. */
    private void end(Loss reason) {
        // The application's callbacks may block, so they run neither under the mutex nor on the loop.
        end(reason, session.loop::callback);
    }

    private void end(Loss reason, Executor callbacks) {
        synchronized (mutex) {
            if (hasEnded) {
                return;
            }
            hasEnded = true;
            loss = reason;
            if (reason != null) {
                onLoss.run();
            }
            if (renewing != null) {
                renewing.abort();
            }
            if (advancing != null) {
                advancing.abort();
            }
        }
        lost.end(reason, callbacks);
        session.removeOnClose(onClose);
        // Until now, the timer has kept the loop's threads alive for the callbacks.
        session.loop.cancel(timer);
    }

    /** Sets the timer, and then starts a renewal if one is due. */
    private void tick() {
        synchronized (mutex) {
            if (!hasEnded && owner != null && !owner.isAlive()) {
                end(Loss.EXPIRED);
                session.transport.log("thread \"" + owner.getName() + "\" exited without unlocking " + key);
            }
            long now = session.loop.now();
            if (remaining().isZero()) {
                return;
            }
            // The owner is checked every second.
            long next = Math.min(Math.min(validUntil, holdUntil), now + 1000);
            Loop.Timer previous = timer;
            timer = session.loop.alarm(renewAt > now ? Math.min(next, renewAt) : next, this::tick);
            session.loop.cancel(previous);
            if (now >= renewAt && validUntil < holdUntil) {
                renewing = new Call(session.transport, renewal(), 0, Call.NEVER);
                renewAt = Call.NEVER;
                renewing.result.thenAccept(this::renewed);
            }
        }
    }

    private void renewed(Reply reply) {
        synchronized (mutex) {
            if (reply == null || remaining().isZero()) {
                return;
            }
            if (reply.code != null) {
                end(Loss.NOT_HELD);
                return;
            }
            validUntil = Math.max(validUntil, reply.validUntil());
            renewAt = Math.max(validUntil - leaseMs * 2 / 3, session.loop.now() + Call.MIN_BACKOFF_MS);
            tick();
        }
    }
}
