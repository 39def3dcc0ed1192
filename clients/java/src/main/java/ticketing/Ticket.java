package ticketing;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Predicate;
import java.util.function.UnaryOperator;

/**
 * A held lock, which renews its lease and is thread-safe. Release even a lost ticket: after
 * {@link Client#close} it shows {@link Loss#CLOSED}, but its lock renews until the release.
 */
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

    static {
        // A class whose initialization finds the heap full can never be used, and the signal needs this one.
        Loss.values();
    }

    /** The thread whose exit ends the ticket, or null. */
    volatile Thread owner;
    private final Session session;
    private final List<String> keys;
    private final String id;
    private final long token;
    private final int slot;
    private final LockOptions options;
    private final long leaseMs;
    private final LossFutures lost = new LossFutures();
    /** The loop must wait for no caller, so they share no lock. */
    private final AtomicReference<HoldState> state;
    private final AtomicReference<CompletableFuture<Session.Settled>> release = new AtomicReference<>();
    private volatile long holdUntil;
    /** The grace does not signal the work before this time. */
    private volatile long budgetUntil;
    /** The end of the lease that was confirmed when the client closed. */
    private volatile long validUntilAtClose = Call.NEVER;
    private volatile Runnable onSignal = () -> { };
    private volatile boolean isSignalSent;
    private volatile Runnable leaveSession = () -> { };
    private volatile Call advancing;
    /** After the start, only the loop uses it, like the fields below. */
    private long renewAt;
    private Loop.Timer timer;
    private Call renewing;

    Ticket(Session session, List<String> keys, String id, LockOptions options, Reply grant) {
        this.session = session;
        this.keys = keys;
        this.id = id;
        this.options = options;
        token = grant.token.longValue();
        slot = grant.slot;
        leaseMs = options.leaseSeconds * 1000;
        state = new AtomicReference<>(HoldState.granted(grant.validUntil(), options.graceMs()));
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
        for (HoldState seen = state.get(); seen.isRenewing(); seen = state.get()) {
            long left = Math.min(seen.validUntil(), holdUntil) - session.loop.now();
            if (left > 0) {
                return seen.hasEnded() ? Duration.ZERO : Duration.ofMillis(left);
            }
            Loss reason = holdUntil <= seen.validUntil() ? Loss.MAX_HOLD : Loss.EXPIRED;
            if (replace(seen, seen.ended(reason))) {
                warnIfClosed(seen, reason);
            }
        }
        return Duration.ZERO;
    }

    /** Returns why the lock was lost, if it was. */
    public Optional<Loss> loss() {
        return Optional.ofNullable(current().loss());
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
        remaining();
        if (!end(null).hasEnded()) {
            lost.end(state.get().signal(), session.loop::callback);
        }
        var settled = new CompletableFuture<Session.Settled>();
        if (release.compareAndSet(null, settled)) {
            session.settle("release", fields(), r -> r.released != null).thenAccept(settled::complete);
        }
        Session.Settled result = session.join(release.get());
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

    /** Sets an idempotent task that must not block. Unlike with {@link #lost}, no callback can delay it. */
    void onSignal(Runnable task) {
        onSignal = task;
    }

    /** Ends the ticket, but not its hold. */
    void endAtClose() {
        update(HoldState::closed);
    }

    /** Returns whether the hold is still renewed, as it is after a close. */
    boolean isRenewing() {
        return current().isRenewing();
    }

    /** Returns why work must stop, or must not start. */
    Optional<Loss> signal() {
        while (true) {
            HoldState seen = current();
            if (seen.hasEnded() || seen.signal() != null || session.loop.now() < signalAt(seen)) {
                return Optional.ofNullable(seen.signal());
            }
            replace(seen, seen.inGrace());
        }
    }

    /** Returns the end of the confirmed lease, which unlike {@link #remaining} ignores the maximum hold. */
    long validUntil() {
        return state.get().validUntil();
    }

    /**
     * Returns whether work has outlived its ticket. After a close, it gets the validity that the ticket had
     * left. Later renewals do not count, or work that swallows its interruption would never get another.
     */
    boolean isOutlived() {
        HoldState seen = current();
        if (!seen.isWorking()) {
            return false;
        }
        if (seen.loss() == Loss.CLOSED) {
            return session.loop.now() >= Math.min(validUntilAtClose, holdUntil);
        }
        return seen.loss() != null;
    }

    List<String> keys() {
        return keys;
    }

    /** Returns the key that identifies the hold to the server. */
    String key() {
        return keys.get(0);
    }

    long graceMs() {
        return options.graceMs();
    }

    /** Disarms the grace, and returns why the work that has just ended was signalled. */
    Optional<Loss> endWork() {
        update(HoldState::withoutWork);
        return signal();
    }

    /** Ends the futures of {@link #lost}, if no signal has, and runs their callbacks on this thread. */
    void notifyFollowers() {
        Loss signal = state.get().signal();
        // Signalled work can overtake the signalling thread, and must not wait for a loss's callbacks.
        lost.end(signal, signal == null ? Runnable::run : session.loop::callback);
    }

    /** Ends the ticket as a release does, and runs the callbacks of {@link #lost} on this thread. */
    void endAndNotify() {
        endWork();
        end(null);
        notifyFollowers();
    }

    /** Makes a later release send nothing, so that the lease expires. */
    void forgoRelease() {
        var unsent = new Session.Settled(null, false, "the work is still running");
        release.compareAndSet(null, CompletableFuture.completedFuture(unsent));
    }

    /** Releases on the caller's behalf, and returns the loss to report (HR-5). */
    Optional<Loss> releaseAndGetLoss() {
        boolean wasHeld = release() != Release.NOT_HELD;
        HoldState last = state.get();
        if (last.signal() != null || wasHeld) {
            return Optional.ofNullable(last.signal());
        }
        // A later reply shows only that the lease expired while the release was delayed.
        boolean isWithinValidity = release.get().join().reply().received < last.validUntil();
        return isWithinValidity ? Optional.of(Loss.NOT_HELD) : Optional.empty();
    }

    /**
     * Renews a grant that arrived with too little validity for the work budget and the grace, as after a
     * proxy's retry. Returns the validity, or nothing if the server no longer has the hold.
     */
    Optional<Duration> renewIfLate(boolean isInterruptible) throws InterruptedException {
        long budget = options.minWorkBudget.toMillis();
        long left = validUntil() - session.loop.now();
        long spare = left - budget;
        long timeout = Call.SETTLE_TIMEOUT_MS;
        if (spare > 0) {
            boolean hasGrace = left >= Math.min(budget + options.graceMs(), leaseMs * 9 / 10);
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
            update(seen -> seen.renewed(reply.validUntil()));
        }
        return Optional.of(Duration.ofMillis(Math.max(validUntil() - session.loop.now(), 0)));
    }

    /** Starts to raise the key's checkpoint, or with 0 to read it. The call ends with the ticket. */
    Call advance(Fields body, long number, Predicate<String> isFinal) {
        var payload = new Call.Payload(body, Call.RESPONSE_TIMEOUT_MS);
        var request = new Call.Request("advance", isRetry -> payload, r -> r.hasCheckpoint(number), isFinal);
        if (remaining().isZero()) {
            throw new TicketingException.Lost(loss().orElse(Loss.NOT_HELD));
        }
        var call = new Call(session.transport, request, 0, session.loop.now() + ADVANCE_TIMEOUT_MS);
        advancing = call;
        if (state.get().hasEnded()) {
            call.abort();
        }
        return call;
    }

    void start() {
        long now = session.loop.now();
        holdUntil = now + options.maxHold.toMillis();
        budgetUntil = now + options.minWorkBudget.toMillis();
        renewAt = validUntil() - leaseMs * 2 / 3;
        long due = Math.min(renewAt, Math.min(signalAt(state.get()), holdUntil));
        session.transport.liveTickets.incrementAndGet();
        timer = session.loop.unscheduled(now, this::tick);
        session.loop.execute(timer, wakeAt -> due < wakeAt);
        leaveSession = session.add(this);
        if (!state.get().isRenewing()) {
            leaveSession.run();
        }
    }

    /** Returns the fields that authorize a renewal or an advance. */
    Fields credentials() {
        return fields().add("request_id", id);
    }

    private Fields fields() {
        var fields = new Fields().add("key", key());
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
        HoldState seen = state.get();
        if (seen.graceMs() == 0) {
            return longest;
        }
        long deadline = seen.signal() == null ? signalAt(seen) : seen.validUntil();
        long half = (deadline - session.loop.now()) / 2;
        return Math.min(longest, Math.max(half, MIN_RENEWAL_TIMEOUT_MS));
    }

    /** Returns when to signal the work unless a renewal is confirmed first. */
    private long signalAt(HoldState seen) {
        return Math.min(seen.validUntil(), Math.max(seen.validUntil() - seen.graceMs(), budgetUntil));
    }

    /** Returns the state, after ending the ticket if that is due. */
    private HoldState current() {
        remaining();
        return state.get();
    }

    /** Ends the hold with a loss, or with null for a release. Returns the previous state. */
    private HoldState end(Loss reason) {
        return update(seen -> seen.ended(reason));
    }

    /** Logs a loss that follows a close. The ticket keeps showing the close, so nothing else reveals it. */
    private void warnIfClosed(HoldState before, Loss reason) {
        if (before.phase() == HoldState.Phase.CLOSED) {
            session.transport.logOrPrint("the closed client has lost its lock on "
                    + TicketingException.quoted(key()) + ": " + TicketingException.Lost.describe(reason));
        }
    }

    /** Applies a change, and returns the previous state. */
    private HoldState update(UnaryOperator<HoldState> change) {
        HoldState seen;
        do {
            seen = state.get();
        } while (!replace(seen, change.apply(seen)));
        return seen;
    }

    /** Changes the state and acts on the change, without blocking. Fails if another thread came first. */
    private boolean replace(HoldState before, HoldState after) {
        if (!state.compareAndSet(before, after)) {
            return false;
        }
        if (before.loss() == null && after.loss() == Loss.CLOSED) {
            validUntilAtClose = after.validUntil();
        }
        if (before.isRenewing() && !after.isRenewing()) {
            session.transport.removeLiveTicket();
        }
        if (before.phase() != after.phase() || before.signal() != after.signal()) {
            act(after);
        }
        return true;
    }

    /** Signals the work and stops the ticket, as the state requires. If this throws, the timer repeats it. */
    private void act(HoldState seen) {
        if (seen.signal() != null && !isSignalSent) {
            onSignal.run();
            lost.end(seen.signal(), session.loop::callback);
            isSignalSent = true;
        }
        if (!seen.isRenewing()) {
            leaveSession.run();
            // Without a loss, a release or a report follows and wakes the loop.
            session.loop.resume(this::stop, wakeAt -> seen.loss() != null);
        }
    }

    /** Stops the calls and the timer of a hold that has ended. It runs on the loop, like those below. */
    private void stop() {
        if (renewing != null) {
            renewing.abort();
        }
        if (advancing != null) {
            advancing.abort();
        }
        session.loop.cancel(timer);
    }

    /** Does what is due, and sets the timer. After an error, the loop calls it again. */
    private void tick() {
        if (owner != null && !owner.isAlive() && end(Loss.EXPIRED).isRenewing()) {
            session.transport.log("thread \"" + owner.getName() + "\" exited without unlocking " + key());
        }
        if (renewing != null && renewing.result.isDone()) {
            renewed(renewing.result.join());
            renewing = null;
        }
        long now = session.loop.now();
        signal();
        HoldState seen = state.get();
        act(seen);
        if (!seen.isRenewing()) {
            return;
        }
        if (now >= renewAt && seen.validUntil() - seen.graceMs() < holdUntil) {
            renewing = new Call(session.transport, renewal(), 0, Call.NEVER);
            renewAt = Call.NEVER;
            renewing.result.thenRun(this::tick);
        }
        long next = Math.min(seen.signal() == null ? signalAt(seen) : seen.validUntil(), holdUntil);
        next = Math.min(next, now + 1000); // The owner is checked every second.
        if (renewAt > now) {
            next = Math.min(next, renewAt);
        }
        Loop.Timer previous = timer;
        timer = session.loop.alarm(next, this::tick);
        session.loop.cancel(previous);
    }

    private void renewed(Reply reply) {
        if (reply == null || !isRenewing()) {
            return;
        }
        if (reply.code != null) {
            HoldState before = end(Loss.NOT_HELD);
            warnIfClosed(before, Loss.NOT_HELD);
            return;
        }
        // The clock is read first, because a test may advance it as soon as the new validity is visible.
        long earliest = session.loop.now() + Call.MIN_BACKOFF_MS;
        update(seen -> seen.isRenewing() ? seen.renewed(reply.validUntil()) : seen);
        renewAt = Math.max(validUntil() - leaseMs * 2 / 3, earliest);
    }
}
