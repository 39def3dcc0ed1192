package ticketing;

import java.util.Collection;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;

/** One scoped call, from its acquire to its release. It interrupts the work at the ticket's signal. */
final class Scope implements AutoCloseable {
    /**
     * How a scoped call ended.
     *
     * @param value what the work returned
     * @param failure what the work threw, or null
     * @param loss the loss to report, or null
     */
    record Outcome<T>(T value, Throwable failure, Loss loss) {
        /** Returns or throws as the work did, unless there is a loss. */
        <E extends Exception> T get() throws E, InterruptedException {
            if (loss != null) {
                throw lost();
            }
            if (failure != null) {
                Outcome.<E>rethrow(failure);
            }
            return value;
        }

        TicketingException.Lost lost() {
            var lost = new TicketingException.Lost(loss);
            lost.initCause(failure);
            return lost;
        }

        @SuppressWarnings("unchecked")
        private static <E extends Throwable> void rethrow(Throwable failure) throws E {
            throw (E) failure;
        }
    }

    private static final ThreadLocal<Scope> INNERMOST = new ThreadLocal<>();

    private final Session session;
    private final CountDownLatch ended = new CountDownLatch(1);
    /** Either the signal or the end of the work clears it, whichever comes first. */
    private final AtomicBoolean mayInterrupt = new AtomicBoolean(true);
    /** The scoped call whose work made this one. */
    private Scope outer;
    /** Null unless the work is running. */
    private volatile Thread worker;
    private volatile boolean isSignalled;
    /** The caller's own interruption was pending when the signal came. */
    private boolean wasInterrupted;
    /** Null until the signal. The monitor guards it. */
    private Overrun overrun;

    Scope(Session session) {
        this.session = session;
        session.scopes.add(this);
    }

    /** Waits for a ticket that has a grace. */
    Ticket acquire(Collection<String> keys, LockOptions options) throws InterruptedException {
        return Acquisition.acquire(session, LockOptions.distinct(keys),
                options.forScope(), Call.NEVER, true);
    }

    /** Runs the work on this thread, and then releases the lock. */
    <T> Outcome<T> run(Ticket ticket, Client.Work<T, ?> work) {
        T value = null;
        Throwable failure = null;
        try {
            outer = INNERMOST.get();
            INNERMOST.set(this);
            worker = Thread.currentThread();
            ticket.onSignal(() -> session.loop.offload(Helpers.Kind.INTERRUPT, () -> signal(ticket)));
            if (ticket.signal().isEmpty()) {
                value = work.run(ticket);
            }
        } catch (Throwable e) {
            failure = e;
        }
        Loss loss = finish(ticket, failure);
        return new Outcome<>(value, failure, loss);
    }

    /** Waits until the lock has been released, unless the work itself is the caller. */
    void awaitEnd(long deadline) {
        boolean isInterrupted = false;
        while (worker != Thread.currentThread() && ended.getCount() > 0 && session.loop.now() < deadline) {
            try {
                ended.await(Math.min(deadline - session.loop.now(), 1000), TimeUnit.MILLISECONDS);
            } catch (InterruptedException e) {
                isInterrupted = true;
            }
        }
        if (isInterrupted) {
            Thread.currentThread().interrupt();
        }
    }

    @Override
    public void close() {
        session.scopes.remove(this);
        ended.countDown();
    }

    /** Repeats the signal's interruption, unless the work has ended. */
    synchronized void interruptAgain() {
        if (worker != null) {
            worker.interrupt();
        }
    }

    /** The worker takes the monitor only once this method has, so it cannot delay the signal. */
    private synchronized void signal(Ticket ticket) {
        if (mayInterrupt.getAndSet(false)) {
            wasInterrupted = worker.isInterrupted();
            isSignalled = true;
            worker.interrupt(); // First, because it needs no memory.
            overrun = new Overrun(session, this, ticket);
            overrun.start();
        }
    }

    /** Waits for the signal's interruption to be sent, and clears it. Returns true if it was pending. */
    private synchronized boolean clearSignal() {
        worker = null;
        if (overrun != null) {
            overrun.stop();
        }
        return Thread.interrupted();
    }

    /** Waits for the signal's interruption to be sent. An inner scope's interruption is not the caller's. */
    private synchronized void awaitSignal(boolean hasInnerScopeInterrupted) {
        if (hasInnerScopeInterrupted) {
            wasInterrupted = false;
        }
    }

    /** Releases the lock, and returns the loss to report or null. */
    private Loss finish(Ticket ticket, Throwable failure) {
        ticket.endWork();
        // The exception replaces this scope's interruption, but not the caller's or an outer scope's.
        boolean isPending = !mayInterrupt.getAndSet(false) && clearSignal();
        worker = null;
        INNERMOST.set(outer);
        boolean wasThrown = failure instanceof InterruptedException;
        boolean staysInterrupted = wasInterrupted || wasThrown && (isPending || !isSignalled);
        for (Scope scope = outer; scope != null; scope = scope.outer) {
            if (!scope.mayInterrupt.get()) {
                scope.awaitSignal(isSignalled && !wasInterrupted);
                staysInterrupted = true;
            }
        }
        ticket.endAndNotify();
        Loss loss = ticket.releaseAndGetLoss().orElse(null);
        if (loss != null && staysInterrupted) {
            Thread.currentThread().interrupt();
        }
        return loss;
    }
}
