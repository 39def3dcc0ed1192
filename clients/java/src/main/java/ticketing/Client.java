package ticketing;

import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Optional;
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

    private final Session session;

    /**
     * Creates a client. Throws {@link IllegalArgumentException} for a wrong setting or an unreadable file.
     */
    public Client(Config config) {
        this(config, new BootClock());
    }

    Client(Config config, LongSupplier clock) {
        session = new Session(config, clock);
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
        return new Acquisition(session, List.copyOf(keys), options).run();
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
        options.fields(List.of(key)); // Checks the arguments.
        return new DistributedLock(wait -> new Acquisition(session, List.of(key), options.waitFor(wait)));
    }

    /** Returns the current state of a key, or throws {@link TicketingException.Unavailable} after 5 s. */
    public KeyState holders(String key) throws InterruptedException {
        return watch(key).next(session.transport.now() + Call.SETTLE_TIMEOUT_MS);
    }

    /** Returns a watch on the holders of a key. */
    public Watch watch(String key) {
        return new Watch(session, key);
    }

    /**
     * Runs {@code leader} on a new thread whenever this process is the leader for a key. It ignores the wait
     * in the options. Followers can learn the leader's label from {@link #watch}.
     *
     * <p>If the lock is lost, this method interrupts {@code leader}, and queues again once it has finished.
     * It also queues again if the release reveals a loss. Otherwise it returns or throws as {@code leader}
     * did. It retries during an outage, and throws errors that a retry would not fix.
     *
     * @throws InterruptedException if interrupted, once {@code leader} has been interrupted and has finished
     */
    public void campaign(String key, LockOptions options, Leader leader) throws InterruptedException {
        while (true) {
            Ticket ticket;
            try {
                ticket = acquire(key, options.waitFor(LockOptions.MAX_WAIT));
            } catch (TicketingException.Locked | TicketingException.Busy | TicketingException.Unavailable
                    | TicketingException.Indeterminate | TicketingException.InsufficientLease e) {
                session.transport.warn("campaign", e.getMessage());
                Thread.sleep(1000);
                continue;
            }
            if (Term.serve(ticket, leader)) {
                return;
            }
        }
    }

    /**
     * Ends pending acquires and watches, and waits for cancels and releases that are in flight. Tickets are
     * lost but not released, because their work may still be running.
     */
    @Override
    public void close() {
        session.close();
    }
}
