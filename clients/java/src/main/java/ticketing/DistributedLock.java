package ticketing;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;

/**
 * A {@link Lock} on a key. Each thread takes its own ticket. Unlike a local lock, it can be lost,
 * and its methods throw a {@link TicketingException} if the service fails.
 *
 * <p>A client's exclusive objects for one key are the same reentrant lock, and so are its shared ones. The
 * options of a thread's outermost call apply. Each semaphore object takes its own slot, and throws {@link
 * IllegalStateException} if its holder locks it again. If a thread exits without unlocking, its ticket is
 * lost as {@link Loss#EXPIRED}, and the lock is free when the lease ends.
 */
public final class DistributedLock implements Lock {
    record Hold(Ticket ticket, Hold outer) { }

    private final Session session;
    private final List<String> keys;
    private final LockOptions options;
    /** Equal for the objects that are the same lock. */
    private final Object identity;

    DistributedLock(Session session, String key, LockOptions options) {
        this.session = session;
        this.options = options.forTicket();
        keys = List.of(key);
        options.checkWith(keys);
        identity = options.limit > 1 ? this : List.of(key, options.shared);
    }

    /** Returns the calling thread's ticket, or throws {@link IllegalMonitorStateException}. */
    public Ticket ticket() {
        Hold hold = session.holds.get().get(identity);
        if (hold == null) {
            throw new IllegalMonitorStateException("this thread does not hold the lock");
        }
        return hold.ticket();
    }

    /** Waits for the lock. An interruption stays pending. */
    @Override
    public void lock() {
        uninterruptibly(Long.MAX_VALUE);
    }

    @Override
    public void lockInterruptibly() throws InterruptedException {
        tryLock(Long.MAX_VALUE, TimeUnit.NANOSECONDS);
    }

    /** Makes one attempt. An interruption stays pending. */
    @Override
    public boolean tryLock() {
        return uninterruptibly(0);
    }

    /** Waits for the lock. However short the time, it waits for the server's first answer. */
    @Override
    public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        long nanos = unit.toNanos(time);
        long millisRoundedUp = nanos <= 0 ? 0 : (nanos - 1) / 1_000_000 + 1;
        return take(millisRoundedUp, true);
    }

    /**
     * Ends one hold. The outermost call releases the lock as {@link Ticket#close} does. Call it even after a
     * loss, because the lock of a closed client renews until then.
     */
    @Override
    public void unlock() {
        Ticket ticket = ticket();
        Hold outer = session.holds.get().compute(identity, (same, hold) -> hold.outer());
        if (outer == null || outer.ticket() != ticket) {
            ticket.close();
        }
    }

    /** Throws {@link UnsupportedOperationException}. */
    @Override
    public Condition newCondition() {
        throw new UnsupportedOperationException("a distributed lock has no conditions");
    }

    private boolean uninterruptibly(long nanos) {
        try {
            return take(TimeUnit.NANOSECONDS.toMillis(nanos), false);
        } catch (InterruptedException e) {
            throw new AssertionError("an uninterruptible acquire was interrupted", e);
        }
    }

    private boolean take(long millis, boolean isInterruptible) throws InterruptedException {
        Hold outer = session.holds.get().get(identity);
        // The application may have released the outer ticket directly.
        boolean isHeld = outer != null && !outer.ticket().remaining().isZero();
        if (outer != null && outer.ticket().loss().isPresent()) {
            throw new TicketingException.Lost(outer.ticket().loss().get());
        }
        if (isHeld && options.limit > 1) {
            throw new IllegalStateException("this thread already holds a slot, and a semaphore is not "
                    + "reentrant; for one slot per task, pass each task a ticket from Client.acquire");
        }
        Ticket ticket = isHeld ? outer.ticket() : acquire(millis, isInterruptible);
        if (ticket == null) {
            return false;
        }
        ticket.owner = Thread.currentThread();
        session.holds.get().put(identity, new Hold(ticket, outer));
        return true;
    }

    /** Returns null if the time passes. */
    private Ticket acquire(long millis, boolean isInterruptible) throws InterruptedException {
        long end = session.loop.now() + millis;
        long left = millis;
        do {
            long wait = Math.min(left, LockOptions.MAX_WAIT.toMillis());
            var attempt = options.waitFor(Duration.ofMillis(wait));
            try {
                return Acquisition.acquire(session, keys, attempt, end, isInterruptible);
            } catch (TicketingException.Locked e) {
                left = wait == left ? 0 : end - session.loop.now();
            }
        } while (left > 0);
        return null;
    }
}
