package ticketing;

import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletionException;
import java.util.function.LongSupplier;

/**
 * A thread-safe client for Ticketing, a lock service with leases and fencing tokens. It connects on demand,
 * and logs a warning to the {@code ticketing} logger, at most once a minute, while requests fail.
 */
public final class Client implements AutoCloseable {
    /** The work of an elected leader. */
    @FunctionalInterface
    public interface Leader {
        /** Works until it resigns by returning, or until the thread is interrupted. */
        void lead(Ticket ticket) throws InterruptedException;
    }

    /**
     * Work that runs under a lock, and has a result.
     *
     * @param <T> the result
     * @param <E> the checked exception that the work may throw
     */
    @FunctionalInterface
    public interface Work<T, E extends Exception> {
        /** Works until it is done, or until the thread is interrupted. */
        T run(Ticket ticket) throws E, InterruptedException;
    }

    /**
     * Work that runs under a lock, and has no result.
     *
     * @param <E> the checked exception that the work may throw
     */
    @FunctionalInterface
    public interface Action<E extends Exception> {
        /** Works until it is done, or until the thread is interrupted. */
        void run(Ticket ticket) throws E, InterruptedException;
    }

    final Session session;

    /**
     * Creates a client. Throws {@link IllegalArgumentException} for a wrong setting or an unreadable file.
     */
    public Client(Config config) {
        this(config, new BootClock());
    }

    Client(Config config, LongSupplier clock) {
        this(config, new Host(clock));
    }

    Client(Config config, Host host) {
        session = new Session(config, host);
    }

    /**
     * Acquires a lock, runs {@code work} on this thread, and releases the lock once the work has finished. It
     * returns or throws as the work did, unless the lock was lost.
     *
     * <p>The thread is interrupted if the lock is lost, reaches its maximum hold, or the client closes, and a
     * {@linkplain LockOptions#grace grace} before the validity ends if no renewal is confirmed. That
     * interruption is cleared before this method throws. The work's other threads can follow
     * {@link Ticket#lost}, which is also done when the work has finished, before the release is sent.
     *
     * <p>The lock covers only what the work finishes before it returns, and the client cannot find the rest.
     * It inspects the result at every depth of arrays, the JDK's collections and the results of futures. Work
     * that returns a {@code Future} or {@code CompletionStage} has finished once that is done. An
     * interruption does not end that wait, but ends {@link Ticket#lost}. To return a value unfinished, wrap
     * it in an object, such as an {@link Optional}.
     *
     * @throws TicketingException.Lost if the work was signalled or the hold ended before the work did, with
     *     what the work threw as its cause
     * @throws TicketingException.Locked if the lock does not become free within the wait
     * @throws CompletionException if a returned future fails
     * @throws IllegalArgumentException if the work returns a reactive publisher, a stream of the JDK (which
     *     is closed), a {@code ScheduledFuture} that may be periodic (which is cancelled), or a running
     *     {@code Process} or {@code Thread} (whose lease is left to expire)
     */
    public <T, E extends Exception> T withLock(String key, LockOptions options, Work<T, E> work)
            throws E, InterruptedException {
        return withLock(List.of(key), options, work);
    }

    /** Like {@link #withLock(String, LockOptions, Work)}, for keys that are granted together. */
    public <T, E extends Exception> T withLock(Collection<String> keys, LockOptions options, Work<T, E> work)
            throws E, InterruptedException {
        Objects.requireNonNull(work, "work");
        try (var scope = new Scope(session)) {
            Ticket ticket = scope.acquire(keys, options);
            return scope.run(ticket, held -> LazyResults.finish(work.run(held), held)).<E>get();
        }
    }

    /** Like {@link #withLock(String, LockOptions, Work)}, for work without a result. */
    public <E extends Exception> void runWithLock(String key, LockOptions options, Action<E> work)
            throws E, InterruptedException {
        withLock(key, options, withoutResult(work));
    }

    /**
     * Runs {@code work} under a lock, as {@link #withLock} does, unless the key's checkpoint is already at
     * least {@code number}. It records the number once the work has returned. If the work throws, or returns
     * with its thread interrupted, the call throws and the number stays due. The server then records a
     * failure, within 5 s, with the exception's class and never its message.
     *
     * @param number from 1 to 2^53 - 1; a higher number supersedes all lower ones
     * @throws TicketingException.Unrecorded if the work returned, but the number may not be recorded
     * @throws TicketingException.NotRun if, with {@link OnceOptions#atMostOnce}, the work did not start, but
     *     the number may be recorded
     */
    public <T, E extends Exception> OnceResult<T> once(String key, long number, OnceOptions options,
            Work<T, E> work) throws E, InterruptedException {
        return new Once<T>(session, key, number, null, options).run(work);
    }

    /**
     * Like {@link #once}, with the number of the current period. Periods of up to an hour follow
     * UTC, and longer ones the {@linkplain OnceOptions#zone wall clock}. Weeks start on Monday. The number
     * is the period's start in Unix seconds, plus the zone's UTC offset if the period is over an hour.
     *
     * @param period a whole number of seconds
     * @throws TicketingException.ClockAhead if the checkpoint is too far ahead of this host's clock
     * @throws IllegalArgumentException if the period is over an hour, and the options have no zone
     */
    public <T, E extends Exception> OnceResult<T> oncePer(String key, Duration period, OnceOptions options,
            Work<T, E> work) throws E, InterruptedException {
        return Once.<T>per(session, key, Period.of(period, options.zone), options).run(work);
    }

    static <T, E extends Exception> Work<T, E> withoutResult(Action<E> work) {
        Objects.requireNonNull(work, "work");
        return ticket -> {
            work.run(ticket);
            return null;
        };
    }

    /**
     * Waits for a lock.
     *
     * @throws TicketingException.Locked if the lock does not become free within the wait
     * @throws InterruptedException if interrupted; the client withdraws the request in the background
     */
    public Ticket acquire(String key, LockOptions options) throws InterruptedException {
        return acquire(List.of(key), options);
    }

    /** Waits for up to 16 keys, which are granted together or not at all. */
    public Ticket acquire(Collection<String> keys, LockOptions options) throws InterruptedException {
        return Acquisition.acquire(session, LockOptions.distinct(keys),
                options.forTicket(), Call.NEVER, true);
    }

    /** Makes one attempt, ignoring the wait in the options. The result is empty if the lock is held. */
    public Optional<Ticket> tryAcquire(String key, LockOptions options) throws InterruptedException {
        try {
            return Optional.of(acquire(key, options.waitFor(Duration.ZERO)));
        } catch (TicketingException.Locked e) {
            return Optional.empty();
        }
    }

    /** Returns a {@link java.util.concurrent.locks.Lock} for a key. It ignores the wait in the options. */
    public DistributedLock lock(String key, LockOptions options) {
        return new DistributedLock(session, key, options);
    }

    /** Returns the current state of a key, or throws {@link TicketingException.Unavailable} after 5 s. */
    public KeyState holders(String key) throws InterruptedException {
        return watch(key).next(session.loop.now() + Call.SETTLE_TIMEOUT_MS);
    }

    /** Returns a watch on the holders of a key. */
    public Watch watch(String key) {
        return new Watch(session, key);
    }

    /**
     * Runs {@code leader} on a new thread whenever this process is the leader for a key. It ignores the wait
     * in the options. Followers can learn the leader's label from {@link #watch}.
     *
     * <p>It signals {@code leader} as {@link #withLock} does, and queues again once the leader has finished.
     * It also queues again if the release reveals a loss. It logs what a deposed leader threw, or else, at
     * most once a minute, a term that expired or is not held. Without a loss, it returns or throws as
     * {@code leader} did. It retries during an outage, and throws errors that a retry would not fix.
     *
     * @throws InterruptedException if interrupted, once {@code leader} has been interrupted and has finished
     */
    public <E extends Exception> void runAsLeader(String key, LockOptions options, Action<E> leader)
            throws E, InterruptedException {
        Objects.requireNonNull(leader, "leader");
        while (true) {
            try (var scope = new Scope(session)) {
                Ticket ticket;
                try {
                    ticket = scope.acquire(List.of(key), options.waitFor(LockOptions.MAX_WAIT));
                } catch (TicketingException.Locked e) {
                    // Another leader has outlasted the longest wait, which is not a failure.
                    Term.pause(scope);
                    continue;
                } catch (TicketingException.Busy | TicketingException.Unavailable
                        | TicketingException.Indeterminate | TicketingException.InsufficientLease e) {
                    Term.warnAndPause(session, scope, e.getMessage());
                    continue;
                }
                if (Term.serve(session, scope, ticket, leader)) {
                    return;
                }
            }
        }
    }

    /** Like {@link #runAsLeader}, for a leader without checked exceptions. */
    public void campaign(String key, LockOptions options, Leader leader) throws InterruptedException {
        try {
            this.<Exception>runAsLeader(key, options, leader::lead);
        } catch (InterruptedException | RuntimeException e) {
            throw e;
        } catch (Exception e) {
            throw new CompletionException(e);
        }
    }

    /**
     * Ends pending acquires and watches, and waits for cancels and releases that are in flight. Scoped calls
     * and leaders are interrupted, and get up to 5 s to finish and release their locks.
     *
     * <p>Every ticket then shows {@link Loss#CLOSED}, but its lock renews until it is released, because its
     * work may still be running. One warning names the keys that are still held. The renewal does not keep
     * the JVM from exiting. See "Shutdown" in docs/clients.md.
     */
    @Override
    public void close() {
        session.close();
    }
}
