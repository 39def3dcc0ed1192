package ticketing;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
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
    private static final long MIN_RENEWAL_TIMEOUT_MS = 200;

    /** The thread whose exit ends the ticket, or null. */
    volatile Thread owner;
    private final Session session;
    private final String key;
    private final String id;
    private final long token;
    private final int slot;
    private final LockOptions options;
    private final long leaseMs;
    private final LossFutures lost = new LossFutures();
    private final Runnable onClose = () -> end(Loss.CLOSED);

    /** Guards the fields below. */
    private final Object mutex = new Object();
    private long validUntil;
    private long holdUntil;
    /** The grace does not signal the work before this time. */
    private long budgetUntil;
    /** It is 0 for a plain ticket, and once the work has ended. */
    private long graceMs;
    private long renewAt;
    private boolean hasEnded;
    private Loss loss;
    /** Why the work was told to stop. The grace sets it while the ticket is still valid. */
    private Loss signal;
    private Runnable onSignal = () -> { };
    private Loop.Timer timer;
    private Call renewing;
    private Call advancing;
    private CompletableFuture<Session.Settled> release;

    Ticket(Session session, String key, String id, LockOptions options, Reply grant) {
        this.session = session;
        this.key = key;
        this.id = id;
        this.options = options;
        token = grant.token.longValue();
        slot = grant.slot;
        leaseMs = options.leaseSeconds * 1000;
        graceMs = options.graceMs();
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
     *
     * <p>In a scoped call, the future is part of the work's signal. It completes at the
     * {@linkplain LockOptions#grace grace}, while {@link #loss} is still empty and the lock is still held.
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
     * @throws TicketingException.Lost if the lock was lost before this call, or the release reveals a loss
     *     while the ticket would still be valid
     */
    @Override
    public void close() {
        Optional<Loss> reason = releaseAndGetLoss();
        if (reason.isPresent()) {
            throw new TicketingException.Lost(reason.get());
        }
    }

    /** Sets a task that must not block. Unlike with {@link #lost}, no callback can delay it. */
    void onSignal(Runnable task) {
        synchronized (mutex) {
            onSignal = task;
        }
    }

    /** Returns why work must stop, or must not start. */
    Optional<Loss> signal() {
        synchronized (mutex) {
            if (!remaining().isZero() && session.loop.now() >= signalAt()) {
                sendSignal(Loss.EXPIRED);
            }
            return Optional.ofNullable(signal);
        }
    }

    /** Returns the end of the confirmed lease, which unlike {@link #remaining} ignores the maximum hold. */
    long validUntil() {
        synchronized (mutex) {
            return validUntil;
        }
    }

    /** Disarms the grace, and returns why the work that has just ended was signalled. */
    Optional<Loss> endWork() {
        synchronized (mutex) {
            graceMs = 0;
            return signal();
        }
    }

    /** Ends the futures of {@link #lost}, if no signal has, and runs their callbacks on this thread. */
    void notifyFollowers() {
        Loss reason;
        synchronized (mutex) {
            reason = signal;
        }
        lost.end(reason, Runnable::run);
    }

    /** Ends the ticket as a release does, and runs the callbacks of {@link #lost} on this thread. */
    void endAndNotify() {
        endWork();
        stop(null);
        notifyFollowers();
    }

    /** Releases on the caller's behalf, and returns the loss to report (HR-5). */
    Optional<Loss> releaseAndGetLoss() {
        boolean wasHeld = release() != Release.NOT_HELD;
        synchronized (mutex) {
            if (signal != null || wasHeld) {
                return Optional.ofNullable(signal);
            }
            // A later reply shows only that the lease expired while the release was delayed.
            boolean isWithinValidity = release.join().reply().received < validUntil;
            return isWithinValidity ? Optional.of(Loss.NOT_HELD) : Optional.empty();
        }
    }

    /**
     * Renews a grant that arrived with too little validity for the work budget and the grace, as after a
     * proxy's retry. Returns the validity, or nothing if the server no longer has the hold.
     */
    Optional<Duration> renewIfLate(boolean isInterruptible) throws InterruptedException {
        long budget = options.minWorkBudget.toMillis();
        long left = validUntil - session.loop.now();
        long spare = left - budget;
        long timeout = Call.SETTLE_TIMEOUT_MS;
        if (spare > 0) {
            boolean hasGrace = left >= Math.min(budget + graceMs, leaseMs * 9 / 10);
            // The grace is not worth risking a budget that the grant already meets.
            if (hasGrace || budget > 0 && spare < Reply.TIMER_MARGIN_MS) {
                return Optional.of(Duration.ofMillis(left));
            }
            timeout = Math.min(timeout, spare / 2);
        }
        Call call = session.start(renewal(), 0, session.loop.now() + timeout, isInterruptible);
        Reply reply = session.await(call, isInterruptible);
        if (reply != null && reply.code != null) {
            return Optional.empty();
        } else if (reply != null) {
            validUntil = Math.max(validUntil, reply.validUntil());
        }
        return Optional.of(Duration.ofMillis(Math.max(validUntil - session.loop.now(), 0)));
    }

    /** Starts to raise the key's checkpoint, or with 0 to read it. The call ends with the ticket. */
    Call advance(Fields body, long number, Predicate<String> isFinal) {
        var payload = new Call.Payload(body, Call.RESPONSE_TIMEOUT_MS);
        var request = new Call.Request("advance", isRetry -> payload, r -> r.hasCheckpoint(number), isFinal);
        synchronized (mutex) {
            if (remaining().isZero()) {
                throw new TicketingException.Lost(loss == null ? Loss.NOT_HELD : loss);
            }
            advancing = new Call(session.transport, request, 0, session.loop.now() + ADVANCE_TIMEOUT_MS);
            return advancing;
        }
    }

    void start() {
        synchronized (mutex) {
            long now = session.loop.now();
            holdUntil = now + options.maxHold.toMillis();
            budgetUntil = now + options.minWorkBudget.toMillis();
            session.transport.liveTickets.incrementAndGet();
            renewAt = validUntil - leaseMs * 2 / 3;
            tick();
            session.onClose(onClose);
            if (hasEnded) {
                session.removeOnClose(onClose);
            }
        }
    }

    /** Returns the fields that authorize a renewal or an advance. */
    Fields credentials() {
        return fields().add("request_id", id);
    }

    private Fields fields() {
        var fields = new Fields().add("key", key);
        return token >= 0 ? fields.add("token", token) : fields.add("token", Long.toUnsignedString(token));
    }

    private Call.Request renewal() {
        Fields fields = credentials().add("lease", leaseMs / 1000);
        return new Call.Request("renew", isRetry -> new Call.Payload(fields, renewalTimeout()),
                Reply::hasValidity, "not_held"::equals);
    }

    /**
     * Returns the timeout of a renewal's next attempt. It leaves time to try several nodes within the lease,
     * and with a grace half of the time until the signal, and then until the expiry.
     */
    private long renewalTimeout() {
        long longest = Math.min(Call.RESPONSE_TIMEOUT_MS, leaseMs / 6);
        synchronized (mutex) {
            if (graceMs == 0) {
                return longest;
            }
            long deadline = signal == null ? signalAt() : validUntil;
            long half = (deadline - session.loop.now()) / 2;
            return Math.min(longest, Math.max(half, MIN_RENEWAL_TIMEOUT_MS));
        }
    }

    /** Returns when to signal the work unless a renewal is confirmed first. */
    private long signalAt() {
        return Math.min(validUntil, Math.max(validUntil - graceMs, budgetUntil));
    }

    /** Signals the work, but only once, so that a later loss cannot cut its rollback short. */
    private void sendSignal(Loss reason) {
        if (signal == null) {
            signal = reason;
            onSignal.run();
            // The application's callbacks may block, so they run neither under the mutex nor on the loop.
            lost.end(reason, session.loop::callback);
        }
    }

    /** Ends the ticket with a loss, or with null for a release. */
    private void end(Loss reason) {
        boolean wasLive = stop(reason);
        if (wasLive && reason == null) {
            lost.end(null, session.loop::callback);
        }
    }

    /** Stops the ticket's calls and timer, and signals any loss. Returns false if it had already ended. */
    private boolean stop(Loss reason) {
        synchronized (mutex) {
            if (hasEnded) {
                return false;
            }
            hasEnded = true;
            loss = reason;
            if (reason != null) {
                sendSignal(reason);
            }
            if (renewing != null) {
                renewing.abort();
            }
            if (advancing != null) {
                advancing.abort();
            }
        }
        session.transport.liveTickets.decrementAndGet();
        session.removeOnClose(onClose);
        // Until now, the timer has kept the reserve threads alive for the signal.
        session.loop.cancel(timer);
        return true;
    }

    /** Sets the timer, and then starts a renewal if one is due. */
    private void tick() {
        synchronized (mutex) {
            if (!hasEnded && owner != null && !owner.isAlive()) {
                end(Loss.EXPIRED);
                session.transport.log("thread \"" + owner.getName() + "\" exited without unlocking " + key);
            }
            long now = session.loop.now();
            boolean isSignalled = signal().isPresent();
            if (hasEnded) {
                return;
            }
            long next = Math.min(isSignalled ? validUntil : signalAt(), holdUntil);
            next = Math.min(next, now + 1000); // The owner is checked every second.
            if (renewAt > now) {
                next = Math.min(next, renewAt);
            }
            Loop.Timer previous = timer;
            timer = session.loop.alarm(next, this::tick);
            session.loop.cancel(previous);
            if (now >= renewAt && validUntil - graceMs < holdUntil) {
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
