package ticketing;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;
import java.util.function.Function;

/**
 * A reentrant {@link Lock} on a key. Each thread takes its own ticket. Unlike a local lock, it can be lost,
 * and its methods throw a {@link TicketingException} if the service fails. Reentrancy is per object: a thread
 * that locks two objects for one key waits for itself.
 */
public final class DistributedLock implements Lock {
    private record Hold(Ticket ticket, Hold outer) { }

    private final Function<Duration, Acquisition> acquisitions;
    private final ThreadLocal<Hold> hold = new ThreadLocal<>();

    DistributedLock(Function<Duration, Acquisition> acquisitions) {
        this.acquisitions = acquisitions;
    }

    /** Returns the calling thread's ticket, or throws {@link IllegalMonitorStateException}. */
    public Ticket ticket() {
        return Optional.ofNullable(hold.get()).map(Hold::ticket)
                .orElseThrow(() -> new IllegalMonitorStateException("this thread does not hold the lock"));
    }

    /** Waits for the lock. An interruption sends the thread to the back of the queue, and stays pending. */
    @Override
    public void lock() {
        uninterruptibly(Long.MAX_VALUE);
    }

    @Override
    public void lockInterruptibly() throws InterruptedException {
        tryLock(Long.MAX_VALUE, TimeUnit.NANOSECONDS);
    }

    @Override
    public boolean tryLock() {
        return uninterruptibly(0);
    }

    /** Waits for the lock. The time is rounded up to whole seconds. */
    @Override
    public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        Hold outer = hold.get();
        if (outer != null) {
            outer.ticket().loss().ifPresent(reason -> {
                throw new TicketingException.Lost(reason);
            });
            hold.set(new Hold(outer.ticket(), outer));
            return true;
        }
        long left = Math.max(unit.toNanos(time), 0);
        do {
            long wait = Math.min(left, LockOptions.MAX_WAIT.toNanos());
            try {
                hold.set(new Hold(acquisitions.apply(Duration.ofNanos(wait)).run(), null));
                return true;
            } catch (TicketingException.Locked e) {
                left -= wait;
            }
        } while (left > 0);
        return false;
    }

    /** Ends one hold. The outermost call releases the lock as {@link Ticket#close} does. */
    @Override
    public void unlock() {
        Ticket ticket = ticket();
        hold.set(hold.get().outer());
        if (hold.get() == null) {
            hold.remove();
            ticket.close();
        }
    }

    /** Throws {@link UnsupportedOperationException}. */
    @Override
    public Condition newCondition() {
        throw new UnsupportedOperationException("a distributed lock has no conditions");
    }

    private boolean uninterruptibly(long nanos) {
        boolean wasInterrupted = false;
        try {
            while (true) {
                try {
                    return tryLock(nanos, TimeUnit.NANOSECONDS);
                } catch (InterruptedException e) {
                    wasInterrupted = true;
                }
            }
        } finally {
            if (wasInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }
}
